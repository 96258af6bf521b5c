package main

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"runtime"
	"runtime/metrics"
	"runtime/pprof"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
)

// probe has the calls that measure the server. Its client makes one call at a time.
type probe struct {
	node       *cluster.Node
	cpuProfile bytes.Buffer
}

func serveProbe(node *cluster.Node, addr string) error {
	p, mux := &probe{node: node}, http.NewServeMux()
	for path, answer := range map[string]func(context.Context) ([]byte, error){
		"/token":     p.createToken,
		"/usage":     p.measureUsage,
		"/cpu/begin": p.beginCPUProfile,
		"/cpu/end":   p.endCPUProfile,
		"/heap":      profileHeap,
	} {
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			body, err := answer(r.Context())
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
			_, _ = w.Write(body) // the client notices
		})
	}

	server := &http.Server{Addr: addr, Handler: mux, ReadHeaderTimeout: time.Minute}
	return server.ListenAndServe()
}

func (p *probe) createToken(ctx context.Context) ([]byte, error) {
	token, err := p.node.Credentials.CreateToken(ctx, cluster.TokenOptions{Role: cluster.WorkerRole})
	return []byte(token), err
}

// measureUsage returns figures by name. Live memory is the heap after a collection, the stacks, and the store's memory
// outside the heap.
func (p *probe) measureUsage(context.Context) ([]byte, error) {
	runtime.GC()
	runtime.GC() // pools are empty only after a second collection

	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)

	store := p.node.Store.Stats()
	return json.Marshal(map[string]float64{
		"liveBytes":    float64(samples[0].Value.Uint64()+samples[1].Value.Uint64()) + float64(store.Memory),
		"offHeapBytes": float64(store.Memory),
		"storedBytes":  float64(store.Bytes),
		"revision":     float64(store.Revision),
		"snapshots":    float64(store.Snapshots),
	})
}

func (p *probe) beginCPUProfile(context.Context) ([]byte, error) {
	p.cpuProfile.Reset()
	return nil, pprof.StartCPUProfile(&p.cpuProfile)
}

func (p *probe) endCPUProfile(context.Context) ([]byte, error) {
	pprof.StopCPUProfile()
	return p.cpuProfile.Bytes(), nil
}

func profileHeap(context.Context) ([]byte, error) {
	runtime.GC()
	var profile bytes.Buffer
	err := pprof.WriteHeapProfile(&profile)
	return profile.Bytes(), err
}
