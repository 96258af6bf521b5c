// Package feed works out each worker's share of the store on a server, and keeps it on the worker. DESIGN.md has the
// reasons.
package feed

import (
	"bytes"
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/watch"
)

type set[T comparable] map[T]struct{}

// sets holds no empty set.
type sets[T comparable] map[string]set[T]

func (all sets[T]) setMember(name string, v T, isMember bool) {
	switch s := all[name]; {
	case isMember && s == nil:
		all[name] = set[T]{v: {}}
	case isMember:
		s[v] = struct{}{}
	default:
		delete(s, v)
		if len(s) == 0 {
			delete(all, name)
		}
	}
}

// Index knows which rows concern which of a server's workers, at one revision. It is safe for concurrent use.
type Index struct {
	cfg      Config
	reached  watch.Revision
	progress chan struct{} // asks the store's watch for it
	ended    chan struct{}
	opened   openedSecrets

	mu        sync.Mutex
	revision  uint64
	policyRev uint64 // of the last change that may have altered what the policies allow between pods that run

	pods       map[string]*pod // those with a node, by store key
	podsOn     sets[*pod]
	identities map[string]*identity
	inhabitant sets[*identity] // by namespace
	nodes      map[string]*node
	servers    map[string]netip.AddrPort // those that may have workers
	authority  []byte
	serverOf   map[string]string // by worker, while it has a lease
	workersOf  sets[string]
	gatewaysIn sets[string] // the nodes that have a gateway, by the namespace in which policies find it

	// These have store keys.
	rows      map[string]any // what decides about other rows: see rowDecoders
	services  sets[string]   // and endpoint slices, by namespace
	policies  sets[string]   // by namespace; those of the cluster under ""
	storageOn sets[string]   // claims and volumes, by node

	wholeNodes set[string] // the keys of the policies that need the further addresses of nodes

	topics         map[topicID]*topic
	stale          set[*topic]
	subscriptions  map[string]*Subscription
	touched        set[*Subscription] // by the changes that are being applied
	wanting        set[*Subscription] // an update for a later revision
	behindOnPolicy set[*Subscription]
}

type node struct {
	state.NodeInfo
	encoded []byte    // of cutDownNode
	since   time.Time // when it last had its lease, or else was first seen
}

func newIndex(cfg Config) *Index {
	return &Index{
		cfg:            cfg,
		progress:       make(chan struct{}, 1),
		ended:          make(chan struct{}),
		pods:           map[string]*pod{},
		podsOn:         sets[*pod]{},
		identities:     map[string]*identity{},
		inhabitant:     sets[*identity]{},
		nodes:          map[string]*node{},
		servers:        map[string]netip.AddrPort{},
		serverOf:       map[string]string{},
		workersOf:      sets[string]{},
		gatewaysIn:     sets[string]{},
		rows:           map[string]any{},
		services:       sets[string]{},
		policies:       sets[string]{},
		storageOn:      sets[string]{},
		wholeNodes:     set[string]{},
		topics:         map[topicID]*topic{},
		stale:          set[*topic]{},
		subscriptions:  map[string]*Subscription{},
		touched:        set[*Subscription]{},
		wanting:        set[*Subscription]{},
		behindOnPolicy: set[*Subscription]{},
	}
}

// change has what rowDecoders make of a key's new value, which is nil if it was deleted.
type change struct {
	key   string
	value any
}

// applyChanges takes the index to a revision, and wakes the subscriptions that have news.
func (x *Index) applyChanges(changes []change, rev uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()

	x.revision = rev
	for _, c := range changes {
		x.applyChange(c)
	}

	x.refreshStaleTopics()
	x.wakeTouched(x.policyRev == rev)
	for s := range x.wanting {
		x.wakeIfWanted(s)
	}

	x.reached.Set(rev)
}

func (x *Index) applyChange(c change) {
	table, name := splitKey(c.key)
	if table == schema.Pods {
		p, _ := c.value.(*pod)
		x.setPod(c.key, p)
		return
	}

	x.touchHolders(topicID{oneRow, c.key}, c.key)
	namespace, _, _ := strings.Cut(name, "/")
	switch table {
	case schema.Nodes:
		i, _ := c.value.(*state.NodeInfo)
		x.setNode(name, i)
	case schema.Leases:
		server, _ := c.value.(string)
		x.setServerOf(name, server)
	case schema.Services, schema.Slices:
		x.replaceRow(c)
		x.services.setMember(namespace, c.key, c.value != nil)
		x.markStale(topicID{servicesIn, namespace}, topicID{servicesIn, AllNamespaces})
	case schema.ClusterPolicies:
		x.noteWholeNodes(c)
		namespace = ""
		fallthrough
	case schema.Policies:
		x.replaceRow(c)
		x.policies.setMember(namespace, c.key, c.value != nil)
		x.markStale(topicID{subjectsOf, c.key}, topicID{kind: allPolicies})
		x.notePolicyChange(namespace)
	case schema.Namespaces:
		x.replaceRow(c)
		if len(x.policies) > 0 {
			x.markPoliciesStale(func(*policy) bool { return true })
			x.notePolicyChange(name)
		}
	case schema.Claims, schema.Volumes:
		x.placeStorage(c.key, false)
		x.replaceRow(c)
		x.placeStorage(c.key, true)
	}

	switch c.key {
	case schema.Services + schema.DNSService:
		x.markStale(topicID{kind: dnsService})
	case schema.Authority:
		x.authority, _ = c.value.([]byte)
		x.touchHolders(topicID{oneRow, ServersKey}, ServersKey)
	case schema.Keyring: // the server may now open a Secret that it could not
		for id := range x.topics {
			if id.kind == oneRow && strings.HasPrefix(id.name, schema.Secrets) {
				x.touchHolders(id, id.name)
			}
		}
	}
}

// splitKey cuts "/cluster/pods/a/b" into "/cluster/pods/" and "a/b".
func splitKey(key string) (table, name string) {
	_, name, _ = strings.Cut(strings.TrimPrefix(key, workload.Prefix), "/")
	return key[:len(key)-len(name)], name
}

func (x *Index) replaceRow(c change) {
	x.rows[c.key] = c.value
	if c.value == nil {
		delete(x.rows, c.key)
	}
	x.markStale(topicID{oneRow, c.key})
}

func (x *Index) placeStorage(key string, isThere bool) {
	s, _ := x.rows[key].(storage)
	for _, node := range s.nodes {
		x.storageOn.setMember(node, key, isThere)
		x.markStale(topicID{ownRows, node})
	}
}

// notePolicyChange is for a change of which policies select the pods of a namespace, or with "" of any.
func (x *Index) notePolicyChange(namespace string) {
	x.policyRev = x.revision
	identities := maps.Keys(x.inhabitant[namespace])
	if namespace == "" {
		identities = maps.Values(x.identities)
	}
	for id := range identities {
		x.markStale(topicID{policiesOf, id.name})
	}
}

func (x *Index) markPoliciesStale(isAffected func(*policy) bool) {
	for key, p := range x.eachPolicy {
		if x.topics[topicID{oneRow, key}] != nil && isAffected(p) {
			x.markStale(topicID{oneRow, key}, topicID{subjectsOf, key})
		}
	}
}

// noteWholeNodes follows whether any policy needs the further addresses of nodes. While none does, they are left out,
// so that a machine whose addresses change costs the other workers nothing.
func (x *Index) noteWholeNodes(c change) {
	wasNeeded := len(x.wholeNodes) > 0
	delete(x.wholeNodes, c.key)
	if p, ok := c.value.(*policy); ok && p.wholeNodes {
		x.wholeNodes[c.key] = struct{}{}
	}

	if isNeeded := len(x.wholeNodes) > 0; isNeeded == wasNeeded {
		return
	}

	for _, n := range slices.Collect(maps.Values(x.nodes)) {
		if len(n.Status.FurtherAddrs) > 0 {
			x.setNode(n.Name, &n.NodeInfo)
		}
	}
}

func (x *Index) setNode(name string, i *state.NodeInfo) {
	was, now, oldAddr := cmp.Or(x.nodes[name], &node{}), &node{}, x.servers[name]
	delete(x.nodes, name)
	delete(x.servers, name)

	if i != nil {
		now = (&node{*i, cutDownNode(i, len(x.wholeNodes) > 0), was.since})
		if was.Status.State.HasLease() || was.since.IsZero() {
			now.since = time.Now()
		}
		x.nodes[name] = now
		if !i.Status.Worker && i.Status.Addr.IsValid() {
			x.servers[name] = i.Status.Addr
		}
	}

	if !bytes.Equal(was.encoded, now.encoded) {
		x.touchHolders(topicID{oneNode, name}, schema.Nodes+name)
		x.touchHolders(topicID{kind: allNodes}, schema.Nodes+name)
	}

	if !was.Status.Gateway.Equal(now.Status.Gateway) {
		x.replaceGateway(name, was.Status.Gateway, now.Status.Gateway)
	}

	if oldAddr != x.servers[name] {
		x.touchHolders(topicID{oneRow, ServersKey}, ServersKey)
	}
}

func (x *Index) replaceGateway(node string, was, now *state.GatewayPod) {
	if was != nil {
		x.gatewaysIn.setMember(was.Namespace, node, false)
	}
	if now != nil {
		x.gatewaysIn.setMember(now.Namespace, node, true)
	}

	x.markStale(topicID{ownPolicies, node}, topicID{kind: gatewayNamespaces})
}

// Node returns a node's row, or the zero value.
func (x *Index) Node(name string) state.NodeInfo {
	x.mu.Lock()
	defer x.mu.Unlock()
	return cmp.Or(x.nodes[name], &node{}).NodeInfo
}

// IsServerAddr reports whether a server's machine has that address.
func (x *Index) IsServerAddr(addr netip.Addr) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	for name := range x.servers {
		if slices.Contains(x.nodes[name].Status.Addrs, addr) {
			return true
		}
	}
	return false
}
