package scenarios

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Writes come from Go and from the API on three servers. Each of client-go's informers has its watches cut after a few
// events, and resumes on another server.
func TestInformersEndEqualToAList(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, scale.ForRace(20, 10)) {
		servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
			func(t *testing.T, c *servertest.Cluster) {
				random := rand.New(rand.NewPCG(seed, 0))
				ctx, cancel := context.WithCancel(t.Context())
				var running sync.WaitGroup
				defer running.Wait()
				defer cancel()

				var all []*hoppingInformer
				for _, name := range strings.Fields("pods.v1. configmaps.v1. secrets.v1. services.v1. endpoints.v1. events.v1. nodes.v1. deployments.v1.apps replicasets.v1.apps") {
					for _, selector := range []string{"", "colour=c0"} {
						kind, _ := schema.ParseResourceArg(name)
						i := newHoppingInformer(t, c, *kind, selector, random.Uint64())
						all = append(all, i)
						running.Go(func() { i.RunWithContext(ctx) })
					}
				}

				c.SetLatency("n3", 20*time.Millisecond)
				for range 80 {
					writeAtRandom(t, c, random)
					time.Sleep(time.Duration(random.IntN(4)) * 60 * time.Millisecond)
				}

				time.Sleep(time.Minute)
				for _, i := range all {
					i.compareWithLists(ctx)
				}
			})
	}
}

// writeAtRandom may be refused: the object may be missing, or there already.
func writeAtRandom(t *testing.T, all *servertest.Cluster, random *rand.Rand) {
	ctx, c, node := t.Context(), all.Clients[random.IntN(3)], all.Nodes()[random.IntN(3)]
	name, colour, n := fmt.Sprint("o", random.IntN(3)), fmt.Sprint("c", random.IntN(2)), random.IntN(4)
	key, coloured := "default/"+name, clusterparts.Labels{"colour": colour}

	collection := []string{
		coreNS + "configmaps", coreNS + "secrets", coreNS + "services", appsNS + "deployments",
	}[random.IntN(4)]
	var a servertest.Answer
	switch random.IntN(13) {
	case 0:
		node.Sets.Put(ctx, key, workload.Set{Replicas: n, Pod: workload.Pod{Labels: coloured, Image: "a"}})
	case 1:
		node.Store.Update(ctx, func(tx *raftstore.Tx) error {
			return errors.Join(node.ConfigMaps.PutTx(tx, key, state.ConfigMap{Labels: coloured}),
				node.ConfigMaps.PutTx(tx, key+"x", state.ConfigMap{Labels: coloured}),
				node.Secrets.PutTx(tx, key, state.Secret{Labels: coloured}))
		})
	case 2:
		node.Services.Put(ctx, key, clusterparts.Service{
			Labels:   coloured,
			Selector: coloured,
			Ports:    []clusterparts.ServicePort{{Port: 80}},
		})
	case 3:
		[]func(context.Context, string, ...raftstore.WriteOption) (raftstore.Revision, error){
			node.Sets.Delete, node.ConfigMaps.Delete, node.Secrets.Delete, node.Services.Delete,
		}[n](ctx, key)
	case 4:
		node.Pods.Evict(ctx, "default/"+c.Get(coreNS+"pods").At(fmt.Sprintf("items.%d.metadata.name", n)), "it moves")
	case 5:
		node.Apply(ctx, []byte("---\n"+plainDeployment(name, n, "labels: {colour: "+colour+"}")))
	case 6:
		a = c.Try("APPLY", appsNS+"deployments/"+name+"?fieldManager=m&force=1", plainDeployment(name, n, ""))
	case 7:
		a = c.Try("POST", collection, "{metadata: {name: "+name+"}, spec: {ports: [{port: 80}]}}")
	case 8, 9:
		a = c.Try("MERGE", collection+"/"+name, fmt.Sprintf("metadata: {labels: {colour: %s}, finalizers: [%s]}",
			colour, strings.Repeat("a.example/hold", n/3)))
	case 10:
		a = c.Try("MERGE", appsNS+"deployments/"+name,
			fmt.Sprintf("spec: {replicas: %d, template: {metadata: {labels: {colour: %s}}}}", n, colour))
	case 11:
		a = c.Try("DELETE", collection+"/"+name, "")
	case 12:
		a = c.Try([]string{"DELETE", "MERGE"}[n%2], coreNS+"pods/"+c.Get(coreNS+"pods").At("items.0.metadata.name"),
			"metadata: {labels: {colour: "+colour+"}}")
	}

	if a.Code >= 500 {
		t.Error(a.Body)
	}
}

// withoutKeepAlive keeps net/http from draining a watch that client-go closes during a read. The drain would wait on a
// mutex, which stops virtual time.
type withoutKeepAlive struct{ http.RoundTripper }

func (t withoutKeepAlive) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Close = true
	return t.RoundTripper.RoundTrip(r)
}

type hoppingInformer struct {
	cache.SharedInformer
	t        *testing.T
	name     string
	selector string
	servers  []dynamic.ResourceInterface
	lists    atomic.Int32
}

func newHoppingInformer(
	t *testing.T, c *servertest.Cluster, kind schema.GroupVersionResource, selector string, seed uint64,
) *hoppingInformer {
	i := &hoppingInformer{t: t, name: kind.Resource + " " + selector, selector: selector}
	random := rand.New(rand.NewPCG(seed, 0))
	for _, client := range c.Clients {
		server, err := dynamic.NewForConfig(&rest.Config{
			Host:           client.URL,
			Transport:      withoutKeepAlive{client},
			QPS:            -1,
			WarningHandler: rest.NoWarnings{},
		})
		if err != nil {
			t.Fatal(err)
		}

		i.servers = append(i.servers, server.Resource(kind))
	}

	i.SharedInformer = cache.NewSharedInformer(&cache.ListWatch{
		ListWithContextFunc: func(context.Context, metav1.ListOptions) (runtime.Object, error) {
			return nil, errors.New("the watch should have sent the first events")
		},
		WatchFuncWithContext: func(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
			opts.LabelSelector = selector
			if opts.SendInitialEvents != nil {
				i.lists.Add(1)
			}
			w, err := i.servers[random.IntN(3)].Watch(ctx, opts)
			if err != nil {
				return nil, err
			}
			return cutWatch(ctx, w, opts.SendInitialEvents != nil, 1+random.IntN(5)), nil
		},
	}, &kube.Object{}, 0)

	return i
}

// cutWatch ends one after so many changes.
func cutWatch(ctx context.Context, w watch.Interface, isListing bool, left int) watch.Interface {
	events := make(chan watch.Event)
	go func() {
		defer close(events)
		defer w.Stop()

		for ev := range w.ResultChan() {
			select {
			case events <- ev:
			case <-ctx.Done():
			}

			if isListing {
				isListing = ev.Type != watch.Bookmark
			} else {
				left--
				if left == 0 {
					return
				}
			}
		}
	}()

	return watch.NewProxyWatcher(events)
}

func (i *hoppingInformer) compareWithLists(ctx context.Context) {
	if i.lists.Load() != 1 { // another list would hide what the watches have lost
		i.t.Errorf("%s: it has listed %d times", i.name, i.lists.Load())
	}

	for _, server := range i.servers {
		list, err := server.List(ctx, metav1.ListOptions{LabelSelector: i.selector})
		if err != nil {
			i.t.Fatal(err)
		} else if keys := i.GetStore().ListKeys(); len(keys) != len(list.Items) {
			i.t.Fatalf("%s: the informer has %v, and the list %d objects", i.name, keys, len(list.Items))
		}

		for _, want := range list.Items {
			if got, _, _ := i.GetStore().Get(&want); !reflect.DeepEqual(got, &want) {
				i.t.Fatalf("%s: the informer has\n%s\nand the list\n%s", i.name, kube.Encode(got), kube.Encode(&want))
			}
		}
	}
}
