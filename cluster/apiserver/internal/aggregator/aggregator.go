// Package aggregator serves the groups that APIServices give to extension servers.
//
// Each API server checks each extension server by itself, and remembers what the extension server offers. So discovery
// and OpenAPI never wait for an extension server. Only the leader writes its findings to the status.
package aggregator

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"

	"k8s.io/apimachinery/pkg/runtime/schema"
	apiregistrationv1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

type apiService = apiregistrationv1.APIService

// Aggregator is safe for concurrent use once it is installed.
type Aggregator struct {
	Registry *registry.Registry
	// Types are those that need no definition. No APIService can take their groups.
	Types       kube.Catalog
	FrontProxy  *FrontProxy
	DialService func(ctx context.Context, network, address string) (net.Conn, error)
	IsLeading   func() bool
	Logger      *slog.Logger

	own, namespaces *kube.Type
	reserved        map[string]bool // groups
	table           func(context.Context) (*table, error)
	latest          atomic.Pointer[table] // may be behind the replica
}

// table has the APIServices that name a service, at one time. It does not change.
type table struct {
	all    []route // sorted by name
	served []route // those without a fault
}

// route is one version of an APIService.
type route struct {
	*backend
	object *apiService
}

// resourceMetrics is built in, and yet a real metrics-server may replace it.
const resourceMetrics = "metrics.k8s.io"

// Install completes the type of APIServices, and adds to admission.
func (a *Aggregator) Install() {
	a.reserved = map[string]bool{}
	for _, t := range a.Types {
		a.reserved[t.Group] = t.Group != resourceMetrics
	}

	a.own = a.Types.Kind(apiregistrationv1.GroupName, "APIService")
	a.own.Prepare = prepareAPIService
	a.own.Validate = a.validateAPIService

	a.namespaces = a.Types.Kind("", "Namespace")
	a.Registry.Mutate = append(a.Registry.Mutate, a.holdNamespace)
	a.latest.Store(&table{})
	a.table = storage.Memoize(a.Registry.Store, a.buildTable, a.own.View)
}

// buildTable keeps the backends whose address and CA have not changed.
func (a *Aggregator) buildTable(ctx context.Context) (*table, error) {
	entries, err := a.Registry.List(ctx, a.own.View, "")
	if err != nil {
		return nil, fmt.Errorf("listing the APIServices: %w", err)
	}

	earlier := a.latest.Load()
	t := &table{}
	for _, e := range entries {
		object := kube.Typed[apiService](e)
		if object.Spec.Service == nil {
			continue
		}

		r := route{a.newBackend(object), object}
		i := slices.IndexFunc(earlier.all, func(old route) bool { return old.object.UID == object.UID })
		if i >= 0 && (earlier.all[i].id == r.id || r.isLike(earlier.all[i].backend)) {
			r.backend = earlier.all[i].backend
		} else if i >= 0 {
			r.inherit(earlier.all[i].backend)
		}

		t.all = append(t.all, r)
		if r.fault == nil {
			t.served = append(t.served, r)
		}
	}

	for _, old := range earlier.all {
		if !slices.ContainsFunc(t.all, func(r route) bool { return r.backend == old.backend }) {
			old.closeIdle()
		}
	}

	a.latest.Store(t)
	return t, nil
}

func (t *table) find(version schema.GroupVersion) (r route, found bool) {
	for _, r := range t.served {
		if r.version == version {
			return r, true
		}
	}
	return route{}, false
}

// isAvailable also believes the leader, which may have seen the service come up a moment before this server.
func (r route) isAvailable() bool {
	return r.checked.Load().isPassed() || availabilityOf(r.object).Status == apiregistrationv1.ConditionTrue
}

// yieldsToBuiltIn keeps "kubectl top" working beside a metrics-server that does not, as when it finds no kubelets.
func (r route) yieldsToBuiltIn() bool { return r.hasBuiltIn && !r.isAvailable() }

// Close ends the connections. No request may be under way.
func (a *Aggregator) Close() {
	for _, r := range a.latest.Load().all {
		r.closeIdle()
	}
}

func (a *Aggregator) logFailure(object string, err error) {
	a.Logger.Warn("the aggregation of APIs has failed for an object, and begins again", "object", object, "error", err)
}
