package conformance

import (
	"context"
	"encoding/json"
	"errors"
	"net/http/httptest"
	"net/netip"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	utiljson "k8s.io/apimachinery/pkg/util/json"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

const (
	className = "clusterparts"

	// All of 127.0.0.0/8 is local in the test's namespace, and nothing else is.
	podAddresses     = "127.1.0.0/16"
	gatewayAddresses = "127.2.0.0/16"
	usableAddress    = "127.3.0.1"
	unusableAddress  = "192.0.2.1"
)

// cluster is what the suite talks to: an API server whose objects drive pods, and the controller and gateway under
// test.
type cluster struct {
	url        string
	store      *store
	pods       *podRunner
	controller *kube.Controller

	// What the controller has, by its keys.
	objects  map[string]*object
	services map[string]bool
}

func startCluster(t *testing.T) *cluster {
	t.Helper()
	s, err := newStore(readCRDs(t))
	require.NoError(t, err)
	_, err = s.create(&object{Object: map[string]any{
		"apiVersion": "gateway.networking.k8s.io/v1", "kind": "GatewayClass",
		"metadata": map[string]any{"name": className},
		"spec":     map[string]any{"controllerName": kube.DefaultControllerName},
	}})

	require.NoError(t, err)
	c := &cluster{store: s, pods: newPodRunner(s, netip.MustParsePrefix(podAddresses))}
	t.Cleanup(c.pods.close)

	g, err := gateway.Open(gateway.Config{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, g.Close()) })

	c.controller, err = kube.NewController(kube.Config{
		Gateway: g,
		Options: kube.Options{Addresses: newAddressAllocator()},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.controller.Close()) })

	require.NoError(t, c.reconcile())

	ctx, stop := context.WithCancel(context.Background())
	var reconciling sync.WaitGroup
	reconciling.Go(func() { c.reconcileChanges(ctx, t) })
	t.Cleanup(func() { stop(); reconciling.Wait() })

	server := httptest.NewServer(&apiServer{store: s, pods: c.pods})
	t.Cleanup(server.Close)
	c.url = server.URL
	return c
}

// newAddressAllocator gives each Gateway an address of its own, since all of them want the same ports.
func newAddressAllocator() func(namespace, name string) ([]netip.Addr, error) {
	last, given := netip.MustParsePrefix(gatewayAddresses).Addr(), map[string][]netip.Addr{}
	return func(namespace, name string) ([]netip.Addr, error) {
		key := namespace + "/" + name
		if given[key] == nil {
			last = last.Next()
			given[key] = []netip.Addr{last}
		}
		return given[key], nil
	}
}

// reconcileChanges fails t for any error: an API server admits all manifests of the suite, so the controller must too.
func (c *cluster) reconcileChanges(ctx context.Context, t *testing.T) {
	for lastError := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-c.store.changed:
		}
		if err := c.reconcile(); err != nil && err.Error() != lastError {
			lastError = err.Error()
			t.Errorf("reconciling: %v", err)
		}
	}
}

func (c *cluster) reconcile() error {
	err := errors.Join(c.pods.syncPods(), c.pods.syncEndpointSlices())
	objects := c.store.list(kube.Kinds()...)
	return errors.Join(err, c.feedServices(), c.feedObjects(objects), c.controller.Sync(0), c.writeStatuses(objects))
}

func controllerKey(o *object) string { return kube.Key(o.GetKind(), o.GetNamespace(), o.GetName()) }

// feedObjects hands the controller the manifests that have changed, as JSON.
func (c *cluster) feedObjects(objects []*object) (errs error) {
	current := map[string]*object{}
	for _, o := range objects {
		key := controllerKey(o)
		current[key] = o
		if c.objects[key] == o {
			continue
		}

		decoded, err := convertByJSON[kube.Object](o)
		if err == nil {
			err = c.controller.SetObject(decoded)
		}

		errs = errors.Join(errs, err)
	}

	for key := range c.objects {
		if current[key] == nil {
			errs = errors.Join(errs, c.controller.DeleteObject(key))
		}
	}

	c.objects = current
	return errs
}

// feedServices hands the controller each Service together with its EndpointSlices.
func (c *cluster) feedServices() (errs error) {
	slicesByService := map[string][]*clusterparts.EndpointSlice{}
	for _, o := range c.store.list("EndpointSlice") {
		slice, err := convertByJSON[clusterparts.EndpointSlice](o)
		if err != nil {
			return err
		}
		key := slice.Namespace + "/" + slice.Service
		slicesByService[key] = append(slicesByService[key], &slice)
	}

	current := map[string]bool{}
	for _, o := range c.store.list("Service") {
		service, err := convertByJSON[clusterparts.Service](o)
		if err == nil {
			current[service.Key()], service.Slices = true, slicesByService[service.Key()]
			err = c.controller.SetService(service)
		}
		errs = errors.Join(errs, err)
	}

	for key := range c.services {
		if !current[key] {
			errs = errors.Join(errs, c.controller.DeleteService(key))
		}
	}

	c.services = current
	return errs
}

// writeStatuses copies each status into the API server unchanged.
func (c *cluster) writeStatuses(objects []*object) error {
	for _, o := range objects {
		if status, ok := c.controller.Status(controllerKey(o)); ok {
			fields, err := convertByJSON[map[string]any](status)
			if err != nil {
				return err
			}
			c.store.setStatus(o, fields)
		}
	}

	return nil
}

func convertByJSON[T any](value any) (converted T, err error) {
	text, err := json.Marshal(value)
	if err == nil {
		err = utiljson.Unmarshal(text, &converted) // whole numbers become int64, as an object needs them
	}
	return converted, err
}
