package feed

import (
	"cmp"
	"iter"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// topic is a set of rows that workers hold as a whole. It may need other topics, and exists only while somebody holds
// it.
type topic struct {
	topicID
	needs   set[*topic]
	holders map[*Subscription]int32 // for how many reasons
}

type topicID struct {
	kind topicKind
	name string
}

type topicKind uint8

// The comments say what a topic's name is.
const (
	oneRow      topicKind = iota // a store key
	ownRows                      // a worker
	ownServices                  // a worker
	ownPolicies                  // a worker
	servicesIn                   // a namespace, or AllNamespaces
	policiesOf                   // an identity
	subjectsOf                   // a policy's store key
	policyPeers                  // an identity; it is membersOf, for those who have to know of a pod before it starts
	membersOf                    // an identity
	oneNode                      // a node
	allNodes
	allPolicies
	dnsService
	gatewayNamespaces
)

// listNeeds and listKeys say what is in a share. Whatever changes their results has to mark the topic stale, or touch
// its holders.
func (x *Index) listNeeds(id topicID, need func(topicKind, string)) {
	switch id.kind {
	case oneRow:
		x.listNeedsOfRow(id.name, need)
	case ownRows:
		needRow := func(key string) { need(oneRow, key) }
		needRow(schema.Settings)
		needRow(ServersKey)
		needRow(schema.Nodes + id.name)

		for key := range x.storageOn[id.name] {
			needRow(key)
		}

		for p := range x.runningOn(id.name) {
			for _, key := range p.names {
				needRow(key)
			}
		}
	case ownServices:
		for p := range x.runningOn(id.name) {
			need(servicesIn, p.identity.namespace)
			need(dnsService, "")
		}
	case dnsService: // pods may have its address without having looked its name up
		switch key := schema.Services + schema.DNSService; x.rows[key].(type) {
		case resolverService, selector: // any other comes with its namespace, which has its slices
			need(oneRow, key)
		}
	case ownPolicies:
		for p := range x.runningOn(id.name) {
			need(policiesOf, p.identity.name)
		}
		if n := x.nodes[id.name]; n != nil && n.Status.Gateway != nil { // it checks its connections to any pod
			need(allPolicies, "")
			need(gatewayNamespaces, "")
		}
	case gatewayNamespaces: // their labels say which rules admit the gateways
		for namespace := range x.gatewaysIn {
			need(oneRow, schema.Namespaces+namespace)
		}
	case servicesIn:
		for key := range x.services[id.name] {
			need(oneRow, key)
		}
		if id.name == AllNamespaces {
			for namespace := range x.services {
				need(servicesIn, namespace)
			}
		}
	case policiesOf:
		if subject := x.identities[id.name]; subject != nil {
			need(oneRow, schema.Namespaces+subject.namespace)
			need(oneRow, schema.Namespaces+schema.SystemNamespace) // its labels say which rules admit the resolver
			need(gatewayNamespaces, "")
			x.listPoliciesOf(subject, func(key string) { need(oneRow, key) })
		}
	case allPolicies:
		for key := range x.eachPolicy {
			need(oneRow, key)
			need(subjectsOf, key)
		}
	case subjectsOf:
		if p, ok := x.rows[id.name].(*policy); ok {
			x.listSelected(p.subject, policyPeers, need)
		}
	case policyPeers:
		if x.identities[id.name] != nil {
			need(membersOf, id.name)
		}
	case membersOf:
		members := x.identities[id.name]
		if members == nil {
			return
		}

		// Also for mere endpoints: without its labels, a selector such as "team!=a" would match the namespace.
		need(oneRow, schema.Namespaces+members.namespace)
		if x.cfg.Mode != state.Namespaces { // an endpoint has the zone of its node
			for p := range members.pods {
				need(oneNode, p.node)
			}
		}
	}
}

func (x *Index) listNeedsOfRow(key string, need func(topicKind, string)) {
	switch row := x.rows[key].(type) {
	case selector:
		x.listSelected(row, membersOf, need)
		if row.weighsZones {
			need(allNodes, "")
		}
	case *policy:
		for _, peer := range row.peers {
			x.listSelected(peer, policyPeers, need)
		}
		if row.namesNodes {
			need(allNodes, "")
		}
	case storage:
		for _, named := range row.names {
			need(oneRow, named)
		}
	}
}

func (x *Index) runningOn(node string) iter.Seq[*pod] {
	return func(yield func(*pod) bool) {
		for p := range x.podsOn[node] {
			if !p.finished && !yield(p) {
				return
			}
		}
	}
}

func (x *Index) listKeys(id topicID, visit func(key string)) {
	switch id.kind {
	case oneRow:
		visit(id.name)
	case oneNode:
		visit(schema.Nodes + id.name)
	case allNodes:
		for name := range x.nodes {
			visit(schema.Nodes + name)
		}
	case ownRows:
		for p := range x.podsOn[id.name] {
			visit(p.key)
		}
	case membersOf:
		for p := range cmp.Or(x.identities[id.name], &identity{}).pods {
			if p.isOnNetwork() {
				visit(p.key)
			}
		}
	}
}

// findRow returns what a worker is to have under a key: the row of the store, or one that is cut down, or neither.
func (x *Index) findRow(s *Subscription, key string) (isStored bool, cutDown []byte) {
	switch table, name := splitKey(key); {
	case key == ServersKey:
		return false, x.encodeServers()
	case table == schema.Pods:
		p := x.pods[key]
		if p == nil || p.node == s.worker || !p.isOnNetwork() || !x.isHeld(s, topicID{membersOf, p.identity.name}) {
			return p != nil && p.node == s.worker, nil
		}
		return false, p.cutDown()
	case x.isHeld(s, topicID{oneRow, key}):
		return true, nil
	case table == schema.Nodes && x.nodes[name] != nil &&
		(x.isHeld(s, topicID{kind: allNodes}) || x.isHeld(s, topicID{oneNode, name})):
		return false, x.nodes[name].encoded
	}

	return false, nil
}

func (x *Index) holdersOf(id topicID) map[*Subscription]int32 {
	if t := x.topics[id]; t != nil {
		return t.holders
	}
	return nil
}

func (x *Index) isHeld(s *Subscription, id topicID) bool { return x.holdersOf(id)[s] > 0 }

func (x *Index) touchHolders(id topicID, key string) {
	for s := range x.holdersOf(id) {
		s.touchKey(key)
	}
}

func (x *Index) markStale(ids ...topicID) {
	for _, id := range ids {
		if t := x.topics[id]; t != nil {
			x.stale[t] = struct{}{}
		}
	}
}

// ensureTopic returns a topic that the caller has somebody hold.
func (x *Index) ensureTopic(id topicID) *topic {
	t := x.topics[id]
	if t == nil {
		t = &topic{topicID: id, holders: map[*Subscription]int32{}}
		x.topics[id], t.needs = t, x.findNeeds(t)
	}
	return t
}

func (x *Index) findNeeds(t *topic) (needs set[*topic]) {
	x.listNeeds(t.topicID, func(kind topicKind, name string) {
		if needs == nil {
			needs = make(set[*topic], len(t.needs))
		}
		needs[x.ensureTopic(topicID{kind, name})] = struct{}{}
	})
	return needs
}

func (x *Index) holdTopic(s *Subscription, t *topic) {
	t.holders[s]++
	if t.holders[s] > 1 {
		return
	}
	x.listKeys(t.topicID, s.touchKey)
	for needed := range t.needs {
		x.holdTopic(s, needed)
	}
}

func (x *Index) releaseTopic(s *Subscription, t *topic) {
	t.holders[s]--
	if t.holders[s] > 0 {
		return
	}

	x.listKeys(t.topicID, s.touchKey)
	for needed := range t.needs {
		x.releaseTopic(s, needed)
	}

	delete(t.holders, s)
	if len(t.holders) == 0 {
		delete(x.topics, t.topicID)
		delete(x.stale, t)
	}
}

func (x *Index) refreshStaleTopics() {
	for t := range x.stale {
		before := t.needs
		t.needs = x.findNeeds(t)
		// First, so that what is needed for another reason now is not sent again.
		t.forHolders(t.needs, before, x.holdTopic)
		t.forHolders(before, t.needs, x.releaseTopic)
	}
	x.stale = set[*topic]{} // a map that was once large stays slow to walk
}

// forHolders calls f for each holder of t with each of the topics that is not among the exceptions.
func (t *topic) forHolders(topics, exceptions set[*topic], f func(*Subscription, *topic)) {
	for other := range topics {
		if _, isException := exceptions[other]; !isException {
			for s := range t.holders {
				f(s, other)
			}
		}
	}
}
