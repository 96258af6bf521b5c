package service

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// ManagedBy is the default of TrackerConfig.ManagedBy.
const ManagedBy = "clusterparts-service"

// TrackerConfig configures a Tracker. The zero value works.
type TrackerConfig struct {
	// MaxPerSlice is the maximum number of endpoints in a slice, from 1 to 1,000. Default 100.
	MaxPerSlice int

	// ManagedBy is the label endpointslice.kubernetes.io/managed-by of the slices that the tracker writes. The label
	// distinguishes these slices from other slices. Default [ManagedBy].
	ManagedBy string

	// NeedNode omits a pod until SetNode has been called for its node, unless its service publishes pods that are not
	// ready. Kubernetes behaves this way; set NeedNode if you provide nodes. By default such a pod is included, without
	// a zone.
	NeedNode bool

	// NeedNamespace withholds the services of a namespace until SetNamespace has been called for it. Set NeedNamespace
	// if you provide namespaces: deleting a namespace then withdraws all its services at once. By default namespaces
	// are ignored.
	NeedNamespace bool

	// Logger gets one line for each rejected version of an object, and for Unread fields. Default: no logging.
	Logger *slog.Logger
}

// TrackerStats holds the sizes and counters of a Tracker.
type TrackerStats struct {
	Services, Pods, Nodes, Namespaces int    // accepted as input
	Slices, Endpoints                 int    // published, without manually managed slices
	Refused                           uint64 // invalid objects that were rejected
	SliceWrites                       uint64 // slices created, rewritten and deleted since the first Sync
	Unread                            int    // pods and nodes in use that have Unread fields
}

// Tracker turns services, pods and nodes into services with endpoint slices, by the rules of Kubernetes' endpoint slice
// controller. A change to a pod touches only the services that select it, and rewrites one slice of each.
//
// A Tracker uses no goroutine or I/O, and no clock but a timer of SetSuspects. The same calls yield the same slices. A
// Tracker publishes nothing before the first Sync, because its input may be incomplete until then. All methods are safe
// for concurrent use. Published values are shared and must not be modified.
type Tracker struct {
	cfg TrackerConfig

	services watch.Feed[clusterparts.Service]
	slices   watch.Feed[clusterparts.EndpointSlice]

	mu         sync.Mutex
	synced     bool
	namespaces map[string]*namespace
	nodes      map[string]*node
	rejections *validation.Rejections
	unread     *validation.Rejections       // the pods and nodes with Unread fields
	batch      map[string]map[*pod]struct{} // during Apply, the pods to reconcile by service key; otherwise nil
	stats      TrackerStats

	zoneCapacity map[string]int64 // nil unless it allows hints

	suspects     map[string]uint64 // by node, the number of the call of SetSuspects since which it is suspected
	suspectCalls uint64
	agedCalls    uint64 // the calls up to this number are older than suspicionGrace
}

// NewTracker returns an empty tracker. The error joins a *clusterparts.FieldError for each invalid field.
func NewTracker(cfg TrackerConfig) (*Tracker, error) {
	errs := validation.FieldErrors{Object: "service.TrackerConfig"}
	if cfg.MaxPerSlice == 0 {
		cfg.MaxPerSlice = 100
	}
	if cfg.MaxPerSlice < 1 || cfg.MaxPerSlice > 1000 {
		errs.Add("MaxPerSlice", "must be 1 to 1,000")
	}
	if cfg.ManagedBy == "" {
		cfg.ManagedBy = ManagedBy
	}

	if err := (clusterparts.Labels{clusterparts.LabelManagedBy: cfg.ManagedBy}).Validate(); err != nil {
		errs.Add("ManagedBy", "must be the value of a label: at most 63 letters, digits, '-', '_' and '.'")
	}
	if err := errs.Err(); err != nil {
		return nil, err
	}

	log := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Tracker{cfg: cfg, namespaces: map[string]*namespace{}, nodes: map[string]*node{},
			services: new(watch.Set[clusterparts.Service]), slices: new(watch.Set[clusterparts.EndpointSlice]),
			unread: validation.NewRejections(log,
				"service: object is used without the fields that could not be read"),
			rejections: validation.NewRejections(log,
				"service: invalid object rejected, keeping its last valid version")},
		nil
}

// Watch watches the services with their slices. The watch reports Synced after the first Sync.
func (t *Tracker) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[clusterparts.Service], error] {
	return t.services.Watch(ctx)
}

// Slices watches the slices that the tracker writes. Manually managed slices are not included.
func (t *Tracker) Slices(ctx context.Context) iter.Seq2[clusterparts.Event[clusterparts.EndpointSlice], error] {
	return t.slices.Watch(ctx)
}

// Stats returns a copy of the counters.
func (t *Tracker) Stats() TrackerStats {
	t.mu.Lock()
	defer t.mu.Unlock()
	stats := t.stats
	stats.Refused, stats.Unread = t.rejections.Total(), t.unread.Len()
	return stats
}

// Sync declares the input complete up to rev, which is a store's revision or 0. The first call builds the slices and
// makes the watches report Synced. The error is always nil; the signature fits clusterparts.Follow.
func (t *Tracker) Sync(rev uint64) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if !t.synced {
		t.synced = true
		for _, name := range sortedKeys(t.namespaces) {
			t.publishNamespace(t.namespaces[name])
		}
	}

	t.services.Sync(rev)
	t.slices.Sync(rev)
	return nil
}

// isPublished reports whether the services of a namespace are published.
func (t *Tracker) isPublished(sp *namespace) bool {
	return t.synced && (sp.known || !t.cfg.NeedNamespace)
}

// publishNamespace builds and publishes the services of a namespace, if isPublished allows it.
func (t *Tracker) publishNamespace(sp *namespace) {
	if !t.isPublished(sp) {
		return
	}

	earlier := map[string][]*clusterparts.EndpointSlice{}
	for _, name := range sortedKeys(sp.adoptable) {
		s := sp.adoptable[name]
		earlier[s.Service] = append(earlier[s.Service], s)
	}

	for _, name := range sortedKeys(sp.services) {
		t.initService(sp, sp.services[name], earlier[name])
	}
	sp.adoptable = nil
}

// SetNamespace adds a namespace. Namespaces matter only if TrackerConfig.NeedNamespace is set.
func (t *Tracker) SetNamespace(new clusterparts.Namespace) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.setNamespaceLocked(new)
}

func (t *Tracker) setNamespaceLocked(new clusterparts.Namespace) error {
	if err := t.rejections.Record("Namespace "+new.Name, new.Validate()); err != nil {
		return err
	}

	sp := t.ensureNamespace(new.Name)
	if sp.known {
		return nil
	}

	before := t.isPublished(sp)
	sp.known = true
	t.stats.Namespaces++
	if !before {
		t.publishNamespace(sp)
	}

	return nil
}

// DeleteNamespace removes a namespace. With TrackerConfig.NeedNamespace, its services are withdrawn until it is set
// again. An unknown name is not an error.
func (t *Tracker) DeleteNamespace(name string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deleteNamespaceLocked(name)
}

func (t *Tracker) deleteNamespaceLocked(name string) error {
	t.rejections.Forget("Namespace " + name)
	sp := t.namespaces[name]
	if sp == nil || !sp.known {
		return nil
	}

	before := t.isPublished(sp)
	sp.known = false
	t.stats.Namespaces--
	if before && !t.isPublished(sp) {
		for _, name := range sortedKeys(sp.services) {
			t.withdrawService(sp, sp.services[name])
		}
	}

	t.pruneNamespace(sp)
	return nil
}

// withdrawService removes a service and its slices from the watches.
func (t *Tracker) withdrawService(sp *namespace, v *service) {
	for _, sl := range v.slices {
		for i, p := range sl.pods {
			p.dropEndpointRef(sl, i)
		}
		t.deleteManagedSlice(sp, sl)
	}
	v.slices, v.listed, v.zonePlans, v.avoidance = nil, nil, nil, nil
	t.services.Delete(v.Key(), 0)
}

// SetService adds or updates a service, ignoring its Slices. An invalid service is rejected with joined
// *clusterparts.FieldErrors, and the previous version stays in effect.
func (t *Tracker) SetService(s clusterparts.Service) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.setServiceLocked(s)
}

func (t *Tracker) setServiceLocked(s clusterparts.Service) error {
	if err := t.rejections.Record("Service "+s.Key(), s.Validate()); err != nil {
		return err
	}

	sp := t.ensureNamespace(s.Namespace)
	v := sp.services[s.Name]
	s = cloneService(s)
	if v == nil {
		v = &service{Service: s}
		sp.services[s.Name] = v
		t.stats.Services++
		sp.indexService(v)
		if t.isPublished(sp) {
			t.initService(sp, v, nil)
		}
		return nil
	}

	if reflect.DeepEqual(v.Service, s) {
		return nil
	}

	before := v.Service
	moved := !maps.Equal(before.Selector, s.Selector)
	if moved {
		sp.unindexService(v)
	}

	v.Service = s
	if moved {
		sp.indexService(v)
	}

	if t.isPublished(sp) {
		v.deriveFields()
		t.reconcileSlices(sp, v, v.affectedPods())
	}

	return nil
}

// DeleteService removes a service and its slices. An unknown key is not an error.
func (t *Tracker) DeleteService(key string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deleteServiceLocked(key)
}

func (t *Tracker) deleteServiceLocked(key string) error {
	t.rejections.Forget("Service " + key)
	sp, name := t.splitObjectKey(key)
	if sp == nil || sp.services[name] == nil {
		return nil
	}

	v := sp.services[name]
	sp.unindexService(v)
	delete(sp.services, name)
	t.stats.Services--
	if t.isPublished(sp) {
		t.withdrawService(sp, v)
	}

	t.pruneNamespace(sp)
	return nil
}

// SetPod adds or updates a pod. A pod that has a node or an address is used without its invalid fields, which count as
// Unread, unless its namespace, its name or all its addresses are invalid. Other invalid pods are rejected as in
// SetService.
func (t *Tracker) SetPod(new clusterparts.Pod) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.setPodLocked(new)
}

func (t *Tracker) setPodLocked(new clusterparts.Pod) error {
	if err := t.validatePod(&new); err != nil {
		return t.rejections.Record("Pod "+new.Key(), err)
	}

	if t.rejections.Len() > 0 {
		t.rejections.Forget("Pod " + new.Key())
	}
	if len(new.Unread)+t.unread.Len() > 0 {
		t.recordUnread("Pod ", new.Key(), new.Unread)
	}

	sp := t.ensureNamespace(new.Namespace)
	p := sp.pods[new.Name]
	if p != nil && p.isUnchanged(&new) {
		return nil
	}

	if p == nil {
		p = &pod{namespace: sp, name: new.Name}
		sp.pods[new.Name] = p
		t.stats.Pods++
	}

	sp.setPodLabels(p, new.Labels)
	if p.nodeName() != new.Node {
		t.detachFromNode(p)
		t.attachToNode(p, new.Node)
	}

	p.copyFields(&new)
	if t.isPublished(sp) {
		for _, v := range p.affectedServices() {
			t.reconcileSlices(sp, v, []*pod{p})
		}
	}

	return nil
}

// DeletePod removes a pod. An unknown key is not an error.
func (t *Tracker) DeletePod(key string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deletePodLocked(key)
}

func (t *Tracker) deletePodLocked(key string) error {
	t.rejections.Forget("Pod " + key)
	t.unread.Forget("Pod " + key)

	sp, name := t.splitObjectKey(key)
	if sp == nil || sp.pods[name] == nil {
		return nil
	}

	p := sp.pods[name]
	delete(sp.pods, name)
	t.stats.Pods--
	sp.setPodLabels(p, nil)
	t.detachFromNode(p)

	p.finished = true // so that it yields no endpoint
	for _, v := range p.affectedServices() {
		t.reconcileSlices(sp, v, []*pod{p})
	}

	t.pruneNamespace(sp)
	return nil
}

// SetNode adds or updates a node, which determines the zone of its pods' endpoints. The node is rejected only if its
// name is invalid; other invalid fields count as Unread.
func (t *Tracker) SetNode(new clusterparts.Node) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.setNodeLocked(new)
}

func (t *Tracker) setNodeLocked(new clusterparts.Node) error {
	if err := t.rejections.Record("Node "+new.Name, validateObservedNode(&new)); err != nil {
		return err
	}

	t.recordUnread("Node ", new.Name, new.Unread)
	n := t.ensureNode(new.Name)
	if n.known && n.zone == new.Zone() {
		return nil
	}
	if !n.known {
		t.stats.Nodes++
	}

	n.known = true
	n.setZone(new.Zone())
	t.reconcileNode(n)
	return nil
}

// DeleteNode removes a node. An unknown name is not an error.
func (t *Tracker) DeleteNode(name string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deleteNodeLocked(name)
}

func (t *Tracker) deleteNodeLocked(name string) error {
	t.rejections.Forget("Node " + name)
	t.unread.Forget("Node " + name)

	n := t.nodes[name]
	if n == nil || !n.known {
		return nil
	}

	t.stats.Nodes--
	n.known = false
	n.setZone("")
	t.reconcileNode(n)
	if len(n.pods) == 0 {
		delete(t.nodes, name)
	}

	return nil
}

// SetSlice adds or updates a manually managed slice, which becomes part of its service unchanged. A slice with the
// tracker's own ManagedBy was written by an earlier tracker. Before the first Sync, such a slice is adopted, so that a
// restart rewrites only what has changed; afterwards it is ignored.
func (t *Tracker) SetSlice(s clusterparts.EndpointSlice) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.setSliceLocked(s)
}

func (t *Tracker) setSliceLocked(s clusterparts.EndpointSlice) error {
	sp := t.namespaces[s.Namespace]
	var old *clusterparts.EndpointSlice
	if sp != nil {
		old = sp.manual[s.Name]
	}

	errs := validation.FieldErrors{Object: "EndpointSlice " + s.Key()}
	if s.ManagedBy != t.cfg.ManagedBy {
		if old != nil && old.IPv6 != s.IPv6 {
			errs.Add("addressType", "must not change")
		}
		if sp != nil {
			if _, ours := sp.sliceNames[s.Name]; ours {
				errs.Add("metadata.name", "is the name of a slice that the tracker wrote")
			}
		}
	}

	if err := t.rejections.Record(errs.Object, errors.Join(s.Validate(), errs.Err())); err != nil {
		return err
	}

	if s.ManagedBy == t.cfg.ManagedBy {
		if old != nil { // it is no longer manually managed
			t.removeManualSlice(sp, old)
			t.republishService(sp, old.Service)
		}

		if !t.synced {
			sp = t.ensureNamespace(s.Namespace)
			sp.adoptable[s.Name] = cloneSlice(s)
		}

		return nil
	}

	if old != nil && reflect.DeepEqual(*old, s) {
		return nil
	}

	sp = t.ensureNamespace(s.Namespace)
	delete(sp.adoptable, s.Name)
	if old != nil {
		t.removeManualSlice(sp, old)
		if old.Service != s.Service {
			t.republishService(sp, old.Service)
		}
	}

	c := cloneSlice(s)
	sp.manual[s.Name] = c
	l := append(sp.manualByService[s.Service], c)
	slices.SortFunc(l, func(a, b *clusterparts.EndpointSlice) int { return cmp.Compare(a.Name, b.Name) })
	sp.manualByService[s.Service] = l
	t.republishService(sp, s.Service)
	return nil
}

// DeleteSlice removes a manually managed slice. DeleteSlice does nothing if the key is unknown or names a slice that
// the tracker manages.
func (t *Tracker) DeleteSlice(key string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deleteSliceLocked(key)
}

func (t *Tracker) deleteSliceLocked(key string) error {
	t.rejections.Forget("EndpointSlice " + key)
	sp, name := t.splitObjectKey(key)
	if sp == nil {
		return nil
	}

	delete(sp.adoptable, name)
	old := sp.manual[name]
	if old == nil {
		return nil
	}

	t.removeManualSlice(sp, old)
	t.republishService(sp, old.Service)
	t.pruneNamespace(sp)
	return nil
}

func (t *Tracker) removeManualSlice(sp *namespace, old *clusterparts.EndpointSlice) {
	delete(sp.manual, old.Name)
	l := slices.DeleteFunc(slices.Clone(sp.manualByService[old.Service]), func(o *clusterparts.EndpointSlice) bool {
		return o == old
	})
	if len(l) == 0 {
		delete(sp.manualByService, old.Service)
	} else {
		sp.manualByService[old.Service] = l
	}
}

// reconcileNode updates the endpoints on a node that has changed, one service at a time.
func (t *Tracker) reconcileNode(n *node) {
	if !t.synced || len(n.pods) == 0 {
		return
	}

	type of struct {
		sp *namespace
		v  *service
	}

	touched := map[*service][]*pod{}
	var order []of
	for _, p := range sortedPods(slices.Values(n.pods)) {
		sp := p.namespace
		if !t.isPublished(sp) {
			continue
		}

		for _, v := range p.affectedServices() {
			if touched[v] == nil {
				order = append(order, of{sp, v})
			}
			touched[v] = append(touched[v], p)
		}
	}

	for _, o := range order {
		t.reconcileSlices(o.sp, o.v, touched[o.v])
	}
}
