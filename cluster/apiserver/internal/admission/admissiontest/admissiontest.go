// Package admissiontest gives the tests of admission a registry on a store in memory, without a node or HTTP.
package admissiontest

import (
	"context"
	"sync"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// Registry has Kubernetes' own kinds, all stored whole, the namespace "default", and no admission yet.
type Registry struct {
	*registry.Registry
	Types kube.Catalog

	t testing.TB
}

// Open returns a Registry that ends with the test.
func Open(t testing.TB) *Registry {
	t.Helper()
	network := memnet.New(memnet.Config{})
	t.Cleanup(func() { network.Close() })

	host := network.Host("a")
	store, err := raftstore.Open(raftstore.Config{
		Name:            "a",
		Dir:             "data",
		FS:              disk.New(),
		Network:         host,
		Listen:          host.Addr().String() + ":7000",
		BootstrapExpect: 1,
	})
	if err != nil {
		t.Fatal(err)
	}

	types := builtin.NewCatalog()
	r := &Registry{Types: types, t: t, Registry: &registry.Registry{
		Store:   storage.New(store),
		Catalog: func(context.Context) (kube.Catalog, error) { return types, nil },
	}}

	var wg sync.WaitGroup
	wg.Go(func() { _ = r.Follow(t.Context()) })
	t.Cleanup(func() { wg.Wait(); store.Close() })

	r.Add("Namespace", "metadata: {name: default}")
	return r
}

// Type returns the preferred version of a kind, in the first group that has it.
func (r *Registry) Type(kind string) *kube.Type {
	for _, t := range r.Types {
		if t.Kind == kind {
			return t
		}
	}

	r.t.Fatalf("there is no kind %s", kind)
	return nil
}

// Parse returns a normalized object for a text in YAML. Its namespace is "default" unless the text names another.
func (r *Registry) Parse(kind, text string) *kube.Object {
	r.t.Helper()
	data, err := yaml.YAMLToJSON([]byte(text))
	if err != nil {
		r.t.Fatal(err)
	}

	o, err := kube.Decode(data)
	if err != nil {
		r.t.Fatal(err)
	}

	t := r.Type(kind)
	o.SetGroupVersionKind(t.GroupVersionKind)
	if t.Namespaced && o.GetNamespace() == "" {
		o.SetNamespace(metav1.NamespaceDefault)
	}

	if unknown, err := t.Normalize(o); err != nil || len(unknown) > 0 {
		r.t.Fatalf("%s: %v %v", text, err, unknown)
	}

	return o
}

// Add creates an object as the server does, and fails the test if that is refused.
func (r *Registry) Add(kind, text string) {
	r.t.Helper()
	if _, err := r.Create(r.t.Context(), r.Type(kind), r.Parse(kind, text)); err != nil {
		r.t.Fatal(err)
	}
}

// AsAnn returns the options of a write by a user.
func AsAnn() kube.Options {
	return kube.Options{User: kube.User{Name: "ann"}, Warnings: &kube.Warnings{}}
}

// Try creates an object, and returns it as it is stored.
func (r *Registry) Try(opts kube.Options, kind, text string) (*kube.Object, error) {
	r.t.Helper()
	e, err := r.Post(r.t.Context(), r.Type(kind), r.Parse(kind, text), opts)
	return e.Object(), err
}
