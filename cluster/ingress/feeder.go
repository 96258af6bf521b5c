package ingress

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// anyGateway stands in the controller's statuses for the addresses of the cluster's gateways, which only the leader
// knows.
const anyGateway = "gateways.invalid"

// retryInterval is for ports that another program has, and for Secrets whose key this node has yet to get.
const retryInterval = 2 * time.Second

// feeder keeps a node's gateway in line with the tables.
type feeder struct {
	*addon
	gateway     *gateway.Gateway
	controller  *kube.Controller
	options     kube.Options
	cookieKey   []byte         // the cluster's; nil if the application has its own
	innerRanges []netip.Prefix // of pods and services
	inputs      []clusterparts.Input
	asks        []chan struct{} // for the progress of each watch of the store

	// Each holds one signal.
	synced         chan struct{} // for the leader: the gateway serves something else
	serviceChanged chan struct{} // for the presence: Config.Service has

	mu              sync.Mutex // held across the controller's calls, so that the leader sees what the gateway serves
	revision        uint64     // of the last sync
	hasSynced       bool
	isDirty         bool                            // the controller has changes that it does not serve yet
	sources         map[string]*source              // by the key of their object
	materials       map[string]kube.Object          // Secrets, ConfigMaps, Namespaces and Config.Classes, by key
	services        map[string]clusterparts.Service // without endpoints
	changedServices map[string]bool                 // since the last sync
	lockedSecrets   map[string]error                // why this node cannot read them
	challenges      map[string]challenge            // by token
	savedServices   []string                        // that the gateway has from the saved routes, until the first sync
	suspects        map[string]suspectService       // by namespace/name
	hosts           hostRecords
	exporter        exporter
}

// entry is a row of any table.
type entry struct {
	key   string // without the table's prefix
	value []byte
}

func (e entry) Key() string { return e.key }

func newFeeder(a *addon, cookieKey []byte) (f *feeder, err error) {
	g, savedServices, err := a.plane.handOver(cookieKey)
	if err != nil {
		return nil, err
	}

	network := a.node.Config().PodNetwork
	f = &feeder{
		addon:           a,
		gateway:         g,
		options:         a.controllerOptions(),
		cookieKey:       cookieKey,
		innerRanges:     slices.Concat(network.Pods, network.Services),
		synced:          make(chan struct{}, 1),
		serviceChanged:  make(chan struct{}, 1),
		isDirty:         true,
		sources:         map[string]*source{},
		materials:       map[string]kube.Object{},
		services:        map[string]clusterparts.Service{},
		changedServices: map[string]bool{},
		lockedSecrets:   map[string]error{},
		challenges:      map[string]challenge{},
		savedServices:   savedServices,
		suspects:        map[string]suspectService{},
		hosts:           hostRecords{byHost: map[string]schema.HostRecord{}, hasChanged: true},
		exporter:        newExporter(),
	}

	f.controller, err = kube.NewController(kube.Config{Gateway: g, Options: f.options, Logger: a.log})
	if err != nil {
		return nil, err
	}
	a.plane.controller.Store(f.controller)

	for _, class := range a.Classes {
		f.setMaterial(classManifest(class, f.options.ControllerName))
	}

	removeAs := func(kind string) func(string) { return func(key string) { f.deleteMaterial(kind + "/" + key) } }
	n := a.node
	f.addTable(n.RouteObjects.Prefix(), f.setRouteObject, f.deleteSource)

	f.addTable(n.Routes.Prefix(), f.setRoute, func(key string) {
		f.deleteSource("Ingress/" + key + schema.RouteIngressSuffix)
	})

	f.addTable(n.ConfigMaps.Prefix(), f.setConfigMap, removeAs("ConfigMap"))
	f.addTable(n.Namespaces.Prefix(), f.setNamespace, removeAs("Namespace"))
	f.addTable(n.Secrets.Prefix(), func(e entry) { f.loadSecret(e.key) }, f.loadSecret)
	f.addTable(schema.Hosts, f.setHostRecord, f.deleteHostRecord)
	f.addTable(schema.HostsRecorded, func(entry) { f.setRecordsComplete(true) }, func(string) {
		f.setRecordsComplete(false)
	})

	f.addTable(challengePrefix, f.setChallenge, f.deleteChallenge)
	f.inputs = append(f.inputs, clusterparts.In(a.endpoints, f.setService, f.deleteService))
	return f, nil
}

// addTable watches the store itself, since only that can be asked for its progress; otherwise each round of the barrier
// would wait for it. set and remove are called with mu.
func (f *feeder) addTable(prefix string, set func(entry), remove func(key string)) {
	ask := make(chan struct{}, 1)
	entries := func(ctx context.Context) iter.Seq2[clusterparts.Event[entry], error] {
		return func(yield func(clusterparts.Event[entry], error) bool) {
			for ev, err := range f.node.Store.Watch(ctx, raftstore.Range{Prefix: prefix}, raftstore.ProgressOn(ask)) {
				key := strings.TrimPrefix(ev.Key, prefix)
				converted := clusterparts.Event[entry]{
					Op:       ev.Op,
					Key:      key,
					Value:    entry{key, ev.Value.Value},
					Revision: ev.Revision,
				}
				if !yield(converted, err) {
					return
				}
			}
		}
	}

	locked := func(change func()) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		change()
		return nil
	}

	f.asks = append(f.asks, ask)
	f.inputs = append(f.inputs, clusterparts.In(entries,
		func(e entry) error { return locked(func() { set(e) }) },
		func(key string) error { return locked(func() { remove(key) }) }))
}

func (f *feeder) askForProgress() {
	for _, ask := range f.asks {
		chans.Signal(ask)
	}
}

func (f *feeder) follow(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return clusterparts.Follow(ctx, f.reachRevision, f.inputs...) })
	g.Go(func() error {
		for retry.Sleep(ctx, retryInterval) {
			f.retryFailures()
		}
		return nil
	})
	return g.Wait()
}

func (f *feeder) reachRevision(rev uint64) error {
	f.mu.Lock()
	isFirst := !f.hasSynced

	f.revision, f.hasSynced = rev, true
	if f.isDirty { // with a port that cannot be bound, each Sync translates all objects
		f.syncController()
	}
	f.dropSavedServices()
	f.mu.Unlock()

	if isFirst {
		f.plane.servesSaved.Store(false)
		f.plane.beginServing()
	}

	f.reached.Set(rev)
	f.subscribers.wakeAll()
	return nil
}

// dropSavedServices deletes those that the cluster no longer has. It needs mu.
func (f *feeder) dropSavedServices() {
	for _, key := range f.savedServices {
		if _, exists := f.services[key]; !exists {
			_ = f.gateway.DeleteService(key) // it fails only when it is closed
		}
	}

	f.savedServices = nil
}

func (f *feeder) retryFailures() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hasSynced {
		for key := range maps.Clone(f.lockedSecrets) {
			f.loadSecret(key)
		}
		f.recheckEndpoints()
		f.syncController()
	}
}

// syncController needs mu. A failure, which comes from the application's hooks, holds up no pod: the gateway has the
// endpoints anyway.
func (f *feeder) syncController() {
	f.followDefaultPorts()
	f.updateBoundary()
	if f.isDirty {
		f.exporter.isStale = true
	}

	listeners := len(f.gateway.Addrs())
	if err := retry.CatchPanic(func() error { return f.controller.Sync(f.revision) }); err != nil {
		f.log.Error("routes not changed", "error", err)
		f.isDirty = true
		return
	}

	if f.isDirty || listeners != len(f.gateway.Addrs()) {
		chans.Signal(f.synced)
	}

	f.isDirty = false
}

func (f *feeder) setService(s clusterparts.Service) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	err := f.serveService(s)
	old, had := f.services[s.Key()]
	s.Slices = nil
	if !had || f.affectsStatuses(&old, &s) {
		f.services[s.Key()] = s
		f.noteService(s.Key())
	}

	return err
}

// serveService needs mu.
func (f *feeder) serveService(s clusterparts.Service) error {
	s = f.confineEndpoints(s)
	if err := f.controller.SetService(s); err != nil {
		return err
	}

	f.exporter.setService(s)
	return nil
}

// affectsStatuses reports whether a service has changed in more than its endpoints, as far as routes depend on it.
func (f *feeder) affectsStatuses(old, s *clusterparts.Service) bool {
	hasSamePorts := slices.Equal(old.Ports, s.Ports) && old.ExternalName == s.ExternalName
	if !hasSamePorts || !maps.Equal(old.Annotations, s.Annotations) {
		return true
	}

	return s.Key() == f.Service &&
		(!slices.Equal(old.LoadBalancerIPs, s.LoadBalancerIPs) || !maps.Equal(old.Selector, s.Selector))
}

func (f *feeder) deleteService(key string) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	delete(f.services, key)
	delete(f.suspects, key)
	f.exporter.deleteService(key)
	f.noteService(key)
	return f.controller.DeleteService(key)
}

func (f *feeder) noteService(key string) {
	f.changedServices[key], f.isDirty = true, true
	if key == f.Service {
		chans.Signal(f.serviceChanged)
	}
}

func (f *feeder) setMaterial(manifest []byte) {
	o, _ := kube.Decode(manifest) // the controller logs what is wrong with it
	f.materials[o.Key()] = o
	f.noteMaterial(o.Key())
	if f.sources[o.Key()] == nil {
		_ = f.controller.SetObject(o)
	}
}

func (f *feeder) deleteMaterial(key string) {
	delete(f.materials, key)
	_ = f.controller.DeleteObject(key) // it fails only when it is closed
	f.noteMaterial(key)
}

// noteMaterial spares the exporter and the leader a translation of all routes for an object that no route reads. The
// controller has the object all the same, for a later route.
func (f *feeder) noteMaterial(key string) {
	if f.exporter.mayRead(key) {
		f.isDirty = true
	}
}

// loadSecret takes a Secret as it is now. One that this node cannot read counts as missing, so that what it guards
// answers 500.
func (f *feeder) loadSecret(key string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second) // the read is local
	defer cancel()

	row, err := f.node.Secrets.Get(ctx, key, raftstore.Local())
	if err != nil && f.lockedSecrets[key] != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return
	}

	delete(f.lockedSecrets, key)
	if err == nil {
		s := row.Value
		f.setMaterial(encodeManifest("v1", "Secret", metadata{Namespace: s.Namespace, Name: s.Name}, "data", s.Data))
		return
	}

	f.deleteMaterial("Secret/" + key)
	if !errors.Is(err, raftstore.ErrNotFound) {
		f.lockedSecrets[key] = err
	}
}

func (f *feeder) setConfigMap(e entry) {
	var c state.ConfigMap
	if json.Unmarshal(e.value, &c) == nil {
		namespace, name, _ := strings.Cut(e.key, "/")
		f.setMaterial(encodeManifest("v1", "ConfigMap", metadata{Namespace: namespace, Name: name, Labels: c.Labels},
			"binaryData", c.Values()))
	}
}

func (f *feeder) setNamespace(e entry) {
	var n clusterparts.Namespace
	if json.Unmarshal(e.value, &n) == nil {
		f.setMaterial(encodeManifest("v1", "Namespace", metadata{Name: e.key, Labels: n.Labels}, "spec", struct{}{}))
	}
}
