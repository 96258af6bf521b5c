package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/internal/watch"
	mdns "github.com/miekg/dns"
)

// ZoneConfig configures a [Zone]. Only Origin is required.
type ZoneConfig struct {
	// Origin is the zone's name, such as "cluster.local.", of at most 80 characters. The trailing dot is optional.
	Origin string

	// TTL is how long clients may cache an answer, including a negative answer. Default 5 s; 1 s to 24 h in whole
	// seconds, or [ZeroTTL].
	TTL time.Duration

	// Reverse lists the prefixes for which the zone serves PTR records. The server needs routes for them; see
	// [Zone.Origins]. Default none.
	Reverse []netip.Prefix

	// ReverseFallthrough passes reverse names that the synced zone does not have to the [Forwarder] or [Custom] source
	// with the closest route, for prefixes that are shared with hosts outside the cluster. If there is no such source,
	// or the client may not use it, these names are NXDOMAIN, as they are by default.
	ReverseFallthrough bool

	// ExpectServices keeps the zone unsynced until [Zone.Sync] or [Zone.Apply], even if a zone file is loaded first.
	// Set it for a zone that has both. Default false: [Zone.Load] syncs a zone that has not heard of services yet.
	ExpectServices bool

	// Namespaces limits the zone to these namespaces. Default all.
	Namespaces []string

	// Fetch is for a zone that is given only some namespaces. Fetch is called, perhaps several times, when a query or a
	// CNAME leads to a name at or below the name of a service that the zone lacks. The namespace is a DNS label in
	// lower case that Namespaces and the client's View allow; the namespace need not exist. Fetch returns nil if there
	// is nothing to wait for, or else a channel that is closed once the zone has the namespace's services. The query is
	// then answered afresh. The query gets SERVFAIL after 2 s in all, or if 1,024 other queries wait at its server.
	// Fetch must not block. Fetch is called concurrently, with no lock held. Default none.
	Fetch func(namespace string) (fetched <-chan struct{})

	// Pods selects whether pods have names such as 10-1-2-3.shop.pod.<origin>. Default [PodsOff].
	Pods PodNames

	// IgnoreEmpty omits services with VIPs while they have no ready endpoint, so that clients continue with their next
	// search domain. Headless services without ready endpoints are always omitted.
	IgnoreEmpty bool

	// EndpointPodNames names an endpoint without a hostname after its pod. By default it is named after its address.
	EndpointPodNames bool

	// NodeZone is the topology zone of the clients. A headless service with [clusterparts.PreferSameZone] then resolves
	// to its endpoints in that zone, if it has any. Default none.
	NodeZone string

	// Logger gets a line when a service is rejected, and again only if the reason changes. At level Info, the logger
	// also gets the parts of a zone file that are not served as written. Default none.
	Logger *slog.Logger
}

// defaultTTL is the TTL of zones and hosts that set none, in seconds.
const defaultTTL = 5

// ZeroTTL stands for a TTL of 0, which forbids caching, in ZoneConfig.TTL and Record.TTL, where 0 selects the default.
const ZeroTTL = time.Nanosecond

// PodNames selects which pod names a zone serves.
type PodNames string

// The modes.
const (
	PodsOff      PodNames = ""         // none
	PodsVerified PodNames = "verified" // only pods that were passed to [Zone.SetPod]
	// PodsInsecure serves a name for any address in an existing namespace. With wildcard certificates, this mode allows
	// impersonation.
	PodsInsecure PodNames = "insecure"
)

// Zone holds the names under one origin and the reverse names of its prefixes. A Zone is safe for concurrent use.
type Zone struct {
	origin      string // lower case, with the trailing dot
	wireOrigin  []byte
	ttl         uint32
	reverse     []string // origins of the reverse prefixes
	prefixes    []netip.Prefix
	exposed     map[string]bool // ZoneConfig.Namespaces; nil: all
	podNames    PodNames
	fallThrough bool // ZoneConfig.ReverseFallthrough
	log         *slog.Logger
	fetch       func(string) <-chan struct{}
	reached     watch.Revision
	following   atomic.Bool // Follow runs

	// Queries read these fields without a lock. Writers hold mu.
	services   *hashTable[serviceRecord] // by name.namespace
	namespaces countTable                // reference counts from services, pods and SetNamespace
	// By 10-1-2-3.namespace: number of pods with the address, which may be a node's.
	pods          countTable
	static        any          // see staticOf; names with static records, and their ancestors
	staticCount   atomic.Int32 // number of names with static records
	wildcardCount atomic.Int32 // number of those that begin with "*."
	serial        atomic.Uint32
	synced        atomic.Bool // unknown names are NXDOMAIN

	replaceMu  sync.Mutex // serializes Apply and Load; taken before all other locks
	builderMu  sync.Mutex // taken before mu, and never by queries
	builder    recordBuilder
	rejections *validation.Rejections // by service key; under builderMu, so that a slow logger delays no query
	rejected   atomic.Uint64          // copy of rejections.Total, which Stats reads without builderMu

	mu              sync.RWMutex // read-locked for a consistent view of several entries
	serviceNames    []string     // keys of services by ID; "" for a free ID
	freeIDs         []uint32
	owners          reverseIndex            // service IDs of the addresses in prefixes
	declared        map[string]bool         // namespaces of SetNamespace
	podAddrs        map[string][]netip.Addr // of pods, by key
	servicesSynced  bool                    // Sync or Apply was called
	staticLoaded    bool                    // Load was called
	skipped         int                     // records of the zone file that LoadPartial left out
	expectsServices bool                    // the zone receives services, so Load alone does not sync it
}

// ZoneStats are a zone's statistics.
type ZoneStats struct {
	Services int    // services in the zone
	Pods     int    // pods that have names
	Static   int    // names with static records
	Skipped  int    // records of the current zone file that [Zone.LoadPartial] left out
	Refused  uint64 // rejected service updates since the zone was created
	Synced   bool   // the zone is complete, so unknown names are NXDOMAIN
	Revision uint64 // the store revision that the zone has reached; 0: none
}

// maxOrigin leaves room in a name for a service and a namespace of 63 characters each, and for an endpoint's address.
const maxOrigin = 80

// NewZone returns an empty, unsynced zone. The error joins a [*clusterparts.FieldError] for each invalid field.
func NewZone(cfg ZoneConfig) (*Zone, error) {
	z := &Zone{
		origin:      canonicalName(cfg.Origin),
		ttl:         uint32(cfg.TTL / time.Second),
		prefixes:    slices.Clone(cfg.Reverse),
		podNames:    cfg.Pods,
		services:    newHashTable[serviceRecord](),
		namespaces:  newCountTable(),
		pods:        newCountTable(),
		static:      newHashTable[staticNode](),
		owners:      newReverseIndex(),
		declared:    map[string]bool{},
		podAddrs:    map[string][]netip.Addr{},
		fallThrough: cfg.ReverseFallthrough,
		log:         cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		fetch:       cfg.Fetch,
	}

	z.builder = recordBuilder{
		originLen:   len(z.origin),
		ignoreEmpty: cfg.IgnoreEmpty,
		podNames:    cfg.EndpointPodNames,
		nodeZone:    cfg.NodeZone,
	}

	z.expectsServices = cfg.ExpectServices
	z.serial.Store(1)
	z.rejections = validation.NewRejections(z.log, "dns: service rejected")

	if err := z.configure(&cfg); err != nil {
		return nil, err
	}

	return z, nil
}

// configure checks the fields of cfg, and derives the origin's wire form, the TTL, the reverse zones and the exposed
// namespaces.
func (z *Zone) configure(cfg *ZoneConfig) error {
	errs := validation.FieldErrors{Object: "dns.ZoneConfig"}
	if z.origin == "" || z.origin == "." || len(z.origin) > maxOrigin {
		errs.Addf("Origin", "%q is not a domain name of 1 to %d characters below the root", cfg.Origin, maxOrigin)
	} else {
		z.wireOrigin = make([]byte, 2*maxOrigin)
		n, err := mdns.PackDomainName(z.origin, z.wireOrigin, 0, nil, false)
		z.wireOrigin = z.wireOrigin[:n]
		if err != nil {
			errs.Addf("Origin", "%v", err)
		}
	}

	switch {
	case cfg.TTL == 0:
		z.ttl = defaultTTL
	case cfg.TTL == ZeroTTL:
	case cfg.TTL < time.Second || cfg.TTL > 24*time.Hour || cfg.TTL%time.Second != 0:
		errs.Addf("TTL", "%v is not between 1s and 24h in whole seconds", cfg.TTL)
	}

	for i, p := range cfg.Reverse {
		names, err := reverseOrigins(p)
		if err != nil {
			errs.Addf(fmt.Sprintf("Reverse[%d]", i), "%v", err)
		}
		z.reverse = append(z.reverse, names...)
	}

	for i, ns := range cfg.Namespaces {
		if !isLowerDNSLabel(ns) {
			errs.Addf(fmt.Sprintf("Namespaces[%d]", i), "%q is not a DNS label", ns)
		}
		if z.exposed == nil {
			z.exposed = map[string]bool{}
		}
		z.exposed[ns] = true
	}

	if z.podNames != PodsOff && z.podNames != PodsVerified && z.podNames != PodsInsecure {
		errs.Addf("Pods", "%q is neither empty nor %q nor %q", z.podNames, PodsVerified, PodsInsecure)
	}

	return errs.Err()
}

// Origins returns the domains that a server should route to the zone: its origin, and the reverse zones of its
// prefixes. A prefix needs several of them if its length is not a multiple of 8 (IPv4) or 4 (IPv6).
func (z *Zone) Origins() []string { return append([]string{z.origin}, z.reverse...) }

func (z *Zone) exposesNamespace(namespace string) bool {
	return z.exposed == nil || z.exposed[namespace]
}

// SetService adds or replaces a service. The service's name resolves to its VIPs or, if the service is headless, to its
// ready endpoints. Setting the same value again changes nothing. A value that cannot be served is rejected with a
// [*clusterparts.FieldError], and the previous value stays.
func (z *Zone) SetService(s clusterparts.Service) error {
	z.builderMu.Lock()
	defer z.builderMu.Unlock()

	err := z.builder.buildRecord(&s)
	z.mu.Lock()
	z.expectsServices = true
	z.updateSynced()
	if err == nil && z.exposesNamespace(s.Namespace) {
		z.publishRecord()
	}
	z.mu.Unlock()

	if err != nil || z.rejections.Len() > 0 { // Key allocates
		err = z.rejections.Record(s.Key(), err)
		z.rejected.Store(z.rejections.Total())
	}

	return err
}

// publishRecord stores the record that was built last, unless it is unchanged. The caller holds builderMu and mu.
func (z *Zone) publishRecord() {
	name := z.builder.data[:z.builder.r.ends[dataNamespace]]
	old := z.services.Get(name)
	if old != nil && z.builder.equalsRecord(old) {
		return
	}

	r := z.builder.cloneRecord()
	if old != nil {
		r.id = old.id
	} else {
		z.refNamespace(r.namespace(), 1)
		if n := len(z.freeIDs); n > 0 {
			r.id, z.freeIDs = z.freeIDs[n-1], z.freeIDs[:n-1]
		} else {
			r.id, z.serviceNames = uint32(len(z.serviceNames)), append(z.serviceNames, "")
		}
		old = new(serviceRecord)
	}

	z.serviceNames[r.id] = r.data[:r.ends[dataNamespace]]
	z.services.Set(z.serviceNames[r.id], *r)
	z.updateReverseIndex(old, r, r.id)
	z.serial.Add(1)
}

// DeleteService removes a service's names. An unknown key is not an error.
func (z *Zone) DeleteService(key string) error {
	z.builderMu.Lock()
	defer z.builderMu.Unlock()
	z.rejections.Forget(key)
	z.mu.Lock()
	defer z.mu.Unlock()
	namespace, name, _ := strings.Cut(key, "/")
	z.removeRecord(name + "." + namespace)
	return nil
}

// removeRecord removes the service with the key name.namespace. The caller holds mu.
func (z *Zone) removeRecord(name string) {
	old := z.services.Get([]byte(name))
	if old == nil {
		return
	}

	z.services.Delete(name)
	z.updateReverseIndex(old, new(serviceRecord), old.id)
	z.serviceNames[old.id] = ""
	z.freeIDs = append(z.freeIDs, old.id)
	z.refNamespace(old.namespace(), -1)
	z.serial.Add(1)
}

// refNamespace changes the reference count of a namespace, which exists while the count is positive. The caller holds
// mu.
func (z *Zone) refNamespace(namespace string, by int) {
	n := by
	if old := z.namespaces.Get([]byte(namespace)); old != nil {
		n += *old
	}
	if n > 0 {
		z.namespaces.Set(namespace, n)
	} else {
		z.namespaces.Delete(namespace)
	}
}

// SetNamespace makes a namespace exist even without services: its name exists, and so do its pod names under
// [PodsInsecure]. A namespace with a service exists anyway.
func (z *Zone) SetNamespace(n clusterparts.Namespace) error {
	if !isLowerDNSLabel(n.Name) {
		return &clusterparts.FieldError{Object: "Namespace " + n.Name, Path: "metadata.name", Reason: "not a DNS label"}
	}

	z.mu.Lock()
	defer z.mu.Unlock()

	if !z.declared[n.Name] && z.exposesNamespace(n.Name) {
		z.declared[n.Name] = true
		z.refNamespace(n.Name, 1)
		z.serial.Add(1)
	}

	return nil
}

// DeleteNamespace undoes SetNamespace. An unknown name is not an error.
func (z *Zone) DeleteNamespace(name string) error {
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.declared[name] {
		delete(z.declared, name)
		z.refNamespace(name, -1)
		z.serial.Add(1)
	}
	return nil
}

// SetPod gives a pod a name for each of its addresses, until it is terminating or finished. SetPod has an effect only
// with [PodsVerified].
func (z *Zone) SetPod(p clusterparts.Pod) error {
	if z.podNames != PodsVerified || !z.exposesNamespace(p.Namespace) {
		return nil
	}
	if !isLowerDNSLabel(p.Namespace) {
		return &clusterparts.FieldError{Object: "Pod " + p.Key(), Path: "metadata.namespace", Reason: "not a DNS label"}
	}

	if i := slices.Index(p.Addrs, netip.Addr{}); i >= 0 {
		return &clusterparts.FieldError{
			Object: "Pod " + p.Key(),
			Path:   fmt.Sprintf("status.podIPs[%d]", i),
			Reason: "not an IP address",
		}
	}

	if p.Terminating || p.Finished {
		p.Addrs = nil
	}

	z.setPodAddrs(p.Key(), p.Namespace, slices.Clone(p.Addrs))
	return nil
}

// DeletePod removes a pod's names. An unknown key is not an error.
func (z *Zone) DeletePod(key string) error {
	namespace, _, _ := strings.Cut(key, "/")
	z.setPodAddrs(key, namespace, nil)
	return nil
}

func (z *Zone) setPodAddrs(key, namespace string, addrs []netip.Addr) {
	z.mu.Lock()
	defer z.mu.Unlock()

	old := z.podAddrs[key]
	if slices.Equal(old, addrs) {
		return
	}

	count := func(a netip.Addr, by int) {
		name := string(appendAddrLabel(nil, a.Unmap())) + "." + namespace
		n := by
		if old := z.pods.Get([]byte(name)); old != nil {
			n += *old
		}

		if n > 0 {
			z.pods.Set(name, n)
		} else {
			z.pods.Delete(name)
		}
	}

	for _, a := range addrs { // add first, so that an unchanged name never disappears
		count(a, 1)
	}

	for _, a := range old {
		count(a, -1)
	}

	z.refNamespace(namespace, min(len(addrs), 1)-min(len(old), 1))
	if len(addrs) > 0 {
		z.podAddrs[key] = addrs
	} else {
		delete(z.podAddrs, key)
	}

	z.serial.Add(1)
}

// Sync marks the zone as complete up to the store revision rev, which is 0 if there is no store. From then on unknown
// names are NXDOMAIN.
func (z *Zone) Sync(rev uint64) error {
	z.mu.Lock()
	z.servicesSynced = true
	z.updateSynced()
	z.mu.Unlock()
	z.reached.Set(rev)
	return nil
}

// updateSynced recomputes z.synced. The caller holds mu.
func (z *Zone) updateSynced() {
	z.synced.Store(z.servicesSynced || z.staticLoaded && !z.expectsServices)
}

// Apply replaces all services and syncs the zone. Rejected services keep their previous values; the error joins a
// [*clusterparts.FieldError] for each.
func (z *Zone) Apply(services []clusterparts.Service) error {
	z.replaceMu.Lock()
	defer z.replaceMu.Unlock()

	var errs []error
	keep := make(map[string]bool, len(services))
	for _, s := range services {
		keep[s.Key()] = true
		errs = append(errs, z.SetService(s))
	}

	z.mu.Lock()
	var gone []string
	z.services.All(func(_ string, r *serviceRecord) {
		if key := r.namespace() + "/" + r.serviceName(); !keep[key] {
			gone = append(gone, key)
		}
	})
	z.mu.Unlock()

	z.builderMu.Lock()
	z.rejections.Retain(func(key string) bool { return keep[key] })
	z.builderMu.Unlock()

	for _, key := range gone { // locks once per service, so that queries continue
		errs = append(errs, z.DeleteService(key))
	}

	return errors.Join(append(errs, z.Sync(0))...)
}

// ErrFollowing is returned by [Zone.Follow] while another call of it is running.
var ErrFollowing = errors.New("dns: zone is already following a watch")

// Follow feeds the zone from a watch of services. Follow returns nil only when ctx ends. The zone is unsynced until the
// watch is synced, even if static records are loaded. To follow namespaces and pods as well, use [clusterparts.Follow].
func (z *Zone) Follow(ctx context.Context, services clusterparts.Watch[clusterparts.Service]) error {
	if !z.following.CompareAndSwap(false, true) {
		return ErrFollowing
	}
	defer z.following.Store(false)
	z.mu.Lock()
	z.expectsServices = true
	z.updateSynced()
	z.mu.Unlock()
	return clusterparts.Follow(ctx, z.Sync, clusterparts.In(services, z.SetService, z.DeleteService))
}

// WaitRevision returns nil once the zone has reached the store revision rev, or ctx's error.
func (z *Zone) WaitRevision(ctx context.Context, rev uint64) error { return z.reached.Wait(ctx, rev) }

func (z *Zone) isReady() bool { return z.synced.Load() }

// Stats returns the zone's statistics.
func (z *Zone) Stats() ZoneStats {
	rev, _ := z.reached.Get()
	z.mu.RLock()
	defer z.mu.RUnlock()

	return ZoneStats{
		Services: z.services.Len(),
		Pods:     len(z.podAddrs),
		Static:   int(z.staticCount.Load()),
		Refused:  z.rejected.Load(),
		Synced:   z.synced.Load(),
		Revision: rev,
		Skipped:  z.skipped,
	}
}
