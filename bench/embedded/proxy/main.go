// Proxy is the single-core server of the gateway rows: ours, or a bare httputil.ReverseProxy.
//
// Its arguments are the address to serve, the backends' addresses joined by commas, the number of hosts, and the access
// log. It prints a line when it is ready, and serves until its input ends.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/service/gateway"
)

const routesPerHost = 10

type settings struct {
	addr      string
	backends  []string
	hosts     int
	accessLog string
}

func main() {
	runtime.GOMAXPROCS(1)
	contender.Main(map[string]contender.Work{
		"ours": withSettings(serveOurs),
		"bare": withSettings(serveBare),
	})
}

func withSettings(work func(settings) error) contender.Work {
	return func(_ context.Context, args []string) (contender.Figures, error) {
		hosts, err := strconv.Atoi(args[2])
		if err == nil {
			err = work(settings{addr: args[0], backends: strings.Split(args[1], ","), hosts: hosts, accessLog: args[3]})
		}
		return contender.Figures{}, err
	}
}

// serveUntilInputEnds releases the garbage of the start, so that the resident memory is what the process needs. It then
// reports that the process is ready, and waits for the end of standard input.
func serveUntilInputEnds() error {
	runtime.GC() // a sync.Pool takes two collections to empty
	debug.FreeOSMemory()

	fmt.Println(0)
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}

// newSpec returns routes that each have a rate limit by client address, which never refuses.
func newSpec(s settings) gateway.Spec {
	spec := gateway.Spec{Listeners: []gateway.Listener{{Name: "http", Addr: s.addr}}}
	spec.Routes = make([]gateway.Route, 0, s.hosts*routesPerHost)
	for host := range s.hosts {
		for path := range routesPerHost {
			spec.Routes = append(spec.Routes, gateway.Route{
				Name:     fmt.Sprintf("h%d-r%d-v0", host, path),
				Hosts:    []string{fmt.Sprintf("h%d.example.test", host)},
				Matches:  []gateway.Match{{Prefix: fmt.Sprintf("/api/r%d/", path)}},
				Backends: []gateway.Backend{{Addrs: s.backends}},
				RateLimits: []gateway.RateLimit{
					{Name: "clients", By: gateway.RequestKey{Address: true}, Requests: 1_000_000},
				},
			})
		}
	}

	return spec
}

// serveOurs serves with an access log in JSON, which is buffered as that of nginx is. Caddy and HAProxy have no such
// setting.
func serveOurs(s settings) error {
	routes, err := gateway.NewRoutes(newSpec(s))
	if err != nil {
		return err
	}

	log, err := os.Create(s.accessLog)
	if err != nil {
		return err
	}
	defer log.Close()

	g, err := gateway.Open(gateway.Config{
		Routes:    routes,
		AccessLog: slog.New(gateway.NewJSONHandler(gateway.NewLogBuffer(log))),
	})
	if err != nil {
		return err
	}

	return errors.Join(serveUntilInputEnds(), g.Close())
}

type copyBuffer = [32 << 10]byte

// bufferPool is a httputil.BufferPool that does not allocate.
type bufferPool struct{ pool sync.Pool }

func (p *bufferPool) Put(b []byte) { p.pool.Put((*copyBuffer)(b)) }

func (p *bufferPool) Get() []byte {
	if b, ok := p.pool.Get().(*copyBuffer); ok {
		return b[:]
	}
	return new(copyBuffer)[:]
}

// serveBare sends all requests to the backends in turn. It has no routes, limits, timeouts or log.
func serveBare(s settings) error {
	l, err := net.Listen("tcp", s.addr)
	if err != nil {
		return err
	}

	var requests atomic.Uint64
	server := &http.Server{Handler: &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host = "http", s.backends[requests.Add(1)%uint64(len(s.backends))]
			r.SetXForwarded()
		},
		Transport:  &http.Transport{MaxIdleConnsPerHost: 256, DisableCompression: true},
		BufferPool: &bufferPool{},
	}}

	go server.Serve(l) //nolint:errcheck // ends with Close
	return errors.Join(serveUntilInputEnds(), server.Close())
}
