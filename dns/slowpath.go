package dns

import (
	"net/netip"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"
)

// schemaVersion is the version of the specification that the names follow.
const schemaVersion = "1.1.0"

// Timers of the SOA record, in seconds.
const (
	soaRefresh = 7200
	soaRetry   = 1800
	soaExpire  = 86400
)

// maxCNAMEChain limits how many CNAMEs one answer follows.
const maxCNAMEChain = 8

// localSource is a source that has its records at hand: a zone or a host.
type localSource interface {
	Source
	answerSlow(reply *slowReply, name string, qtype uint16)
}

// slowReply is a reply that the slow path is building.
type slowReply struct {
	*mdns.Msg
	view       *View
	hosts      hostTable
	self       nameServer
	fetches    *queryFetches // nil: nothing is fetched
	static     bool          // it contains static records
	target     string        // the last CNAME's target, if that is outside the zone
	searched   string        // the name that a server-side search has led to
	maxRecords int           // more records than can fit in the reply; 0: no limit
}

// subquery returns an empty reply for another name that the same request leads to.
func (m *slowReply) subquery(name string, qtype uint16) slowReply {
	question := new(mdns.Msg).SetQuestion(name, qtype)
	question.Id = m.Id

	return slowReply{
		Msg:        question,
		view:       m.view,
		hosts:      m.hosts,
		self:       m.self,
		fetches:    m.fetches,
		maxRecords: m.maxRecords,
	}
}

// answerSlow fills in reply, which holds the question. name is the query name in lower case. Owner names in the answer
// keep the case of the question (0x20 encoding).
func (z *Zone) answerSlow(reply *slowReply, name string, qtype uint16) {
	reply.Authoritative = true
	z.mu.RLock()
	defer z.mu.RUnlock()

	l := zoneLookup{zone: z, reply: reply, qtype: qtype}
	found := l.answerName(reply.Question[0].Name, name, 0)
	switch {
	case found == nameExists:
	case !z.synced.Load() && found == nameMissing:
		reply.Authoritative, reply.Rcode = false, mdns.RcodeServerFailure
		reply.Answer = nil
		return
	case found == nameMissing:
		reply.Rcode = mdns.RcodeNameError
	}

	if l.matches == 0 && reply.Rcode != mdns.RcodeServerFailure { // NXDOMAIN or NODATA (RFC 2308)
		reply.Ns = append(reply.Ns, z.soaRecord(l.apex))
	}

	rotateAnswers(reply.Answer, int(reply.Id))
}

// apexOf returns the origin that name is under: a reverse origin, or else the zone's own.
func (z *Zone) apexOf(name string) string {
	for _, o := range z.reverse {
		if mdns.IsSubDomain(o, name) {
			return o
		}
	}
	return z.origin
}

// nameStatus is the result of looking up a name.
type nameStatus uint8

const (
	nameMissing   nameStatus = iota // does not exist, as far as the zone knows
	nameExists                      // exists, with or without records of the query type
	nameOutOfZone                   // belongs to another source
)

// zoneLookup is the state of one query on the slow path.
type zoneLookup struct {
	zone    *Zone
	reply   *slowReply
	apex    string // of the name that was looked up last
	qtype   uint16
	matches int // number of records of the query type, and of CNAMEs that leave the zone
}

// answerName answers for one name and follows CNAMEs. owner is the name as it appears in the answer; name is its
// lower-case form.
func (l *zoneLookup) answerName(owner, name string, depth int) nameStatus {
	z := l.zone
	if depth > 0 && (!mdns.IsSubDomain(z.origin, name) || l.reply.hosts[name] != nil) {
		return nameOutOfZone
	}

	l.apex = z.apexOf(name)
	if l.hiddenByView(name) {
		return l.answerWildcard(owner, name, depth)
	}

	node := z.staticNodeAt(name)
	switch {
	case name == l.apex && l.qtype == mdns.TypeSOA:
		l.addAnswer(z.soaRecord(owner))
		return nameExists
	case name == l.apex && l.qtype == mdns.TypeNS:
		l.answerNS(owner, node.rrs)
		return nameExists
	case node.rrs != nil:
		return l.answerStatic(owner, node.rrs, depth)
	case name == l.apex:
		return l.statusOfEmptyName()
	}

	if s := l.answerGenerated(owner, name, depth); s != nameMissing {
		return s
	}

	if node.below > 0 {
		return l.statusOfEmptyName()
	}

	return l.answerWildcard(owner, name, depth)
}

// statusOfEmptyName is the result for an origin or a parent of static records that has no records itself. Until the
// zone is synced they may still come, and clients would cache an empty answer as they cache NXDOMAIN.
func (l *zoneLookup) statusOfEmptyName() nameStatus {
	if !l.zone.synced.Load() {
		return nameMissing
	}
	return nameExists
}

// awaitsGenerated reports whether a service or pod that has not arrived yet may have name.
func (l *zoneLookup) awaitsGenerated(name string) bool {
	z := l.zone
	if z.synced.Load() || !z.expectsServices {
		return false
	}
	return l.apex != z.origin || mdns.IsSubDomain("svc."+z.origin, name) || mdns.IsSubDomain("pod."+z.origin, name)
}

// relativeLabels returns the labels of name that precede the origin.
func (l *zoneLookup) relativeLabels(name string) []string {
	return strings.Split(strings.TrimSuffix(strings.TrimSuffix(name, l.zone.origin), "."), ".")
}

// hiddenByView reports whether name is in a namespace that the client's view hides.
func (l *zoneLookup) hiddenByView(name string) bool {
	if l.reply.view == nil || !mdns.IsSubDomain(l.zone.origin, name) {
		return false
	}
	labels := l.relativeLabels(name)
	n := len(labels)
	return n > 1 && (labels[n-1] == "svc" || labels[n-1] == "pod") && !l.reply.view.showsNamespace(labels[n-2])
}

// answerWildcard answers from the wildcard below the closest encloser, if there is one (RFC 4592).
func (l *zoneLookup) answerWildcard(owner, name string, depth int) nameStatus {
	z := l.zone
	if z.wildcardCount.Load() == 0 || l.awaitsGenerated(name) {
		return nameMissing
	}
	if !mdns.IsSubDomain(l.apex, name) { // the zone's route is wider than its origin, which the loop would never reach
		return nameMissing
	}

	for above := name; above != l.apex; {
		above = parentName(above)
		if l.hiddenByView(above) {
			continue
		}

		if node := z.staticNodeAt("*." + above); node.rrs != nil {
			return l.answerStatic(owner, node.rrs, depth)
		}
		if node := z.staticNodeAt(above); above != l.apex && (node.below > 0 || l.isGenerated(above)) {
			break // the closest encloser has no wildcard
		}
	}

	return nameMissing
}

// isGenerated reports whether name is generated from services, pods or namespaces.
func (l *zoneLookup) isGenerated(name string) bool {
	probe := zoneLookup{zone: l.zone, reply: &slowReply{Msg: new(mdns.Msg)}, apex: l.apex}
	return probe.answerGenerated("", name, maxCNAMEChain) == nameExists
}

// answerGenerated answers from services, pods and namespaces, as opposed to static records.
func (l *zoneLookup) answerGenerated(owner, name string, depth int) nameStatus {
	if l.apex != l.zone.origin {
		return l.answerReverse(owner, name)
	}
	return l.answerClusterName(owner, l.relativeLabels(name), depth)
}

func (l *zoneLookup) answerStatic(owner string, rrs []mdns.RR, depth int) nameStatus {
	direct := hasRecordType(rrs, l.qtype) // DNSSEC's records stand beside a CNAME
	for _, rr := range rrs {
		t := rr.Header().Rrtype
		if t != l.qtype && (t != mdns.TypeCNAME || direct) {
			continue
		}

		l.reply.static = true
		rr = mdns.Copy(rr)
		rr.Header().Name = owner

		l.reply.Answer = append(l.reply.Answer, rr)
		if c, ok := rr.(*mdns.CNAME); ok && l.qtype != mdns.TypeCNAME {
			return l.followCNAME(c.Target, depth)
		}

		l.matches++
	}

	return nameExists
}

// followCNAME continues with a CNAME's target. A loop or an overlong chain is SERVFAIL (RFC 1034, section 3.6.2).
func (l *zoneLookup) followCNAME(target string, depth int) nameStatus {
	if depth == maxCNAMEChain {
		l.reply.Rcode = mdns.RcodeServerFailure
		return nameExists
	}

	switch s := l.answerName(target, canonicalName(target), depth+1); s {
	case nameOutOfZone:
		l.matches++
		l.reply.target = target
		return nameExists
	default:
		return s
	}
}

func (l *zoneLookup) addAnswer(rr mdns.RR) {
	l.reply.Answer = append(l.reply.Answer, rr)
	l.matches++
}

// answerClusterName dispatches on the labels that precede the origin. It defines which forms of names exist.
func (l *zoneLookup) answerClusterName(owner string, labels []string, depth int) nameStatus {
	z, n := l.zone, len(labels)
	if n == 1 && labels[0] == "dns-version" {
		if l.qtype == mdns.TypeTXT {
			l.addAnswer(&mdns.TXT{Hdr: z.rrHeader(owner, mdns.TypeTXT), Txt: []string{schemaVersion}})
		}
		return nameExists
	}

	pods := labels[n-1] == "pod" && z.podNames != PodsOff
	switch {
	case n == 1 && (labels[0] == "svc" || labels[0] == "pod"):
		return nameExists
	case labels[n-1] == "dns":
		return l.answerNameServer(owner, labels[:n-1])
	case labels[n-1] != "svc" && !pods:
		return nameMissing
	case n == 2:
		if z.namespaces.Get([]byte(labels[0])) != nil {
			return nameExists
		}
		return nameMissing
	case pods:
		return l.answerPod(owner, labels[:n-1])
	}

	r := z.services.Get([]byte(labels[n-3] + "." + labels[n-2]))
	if r == nil && z.mayFetch(labels[n-2], l.reply.view) {
		l.reply.fetches.noteLacking(zoneNamespace{z, labels[n-2]})
	}

	switch {
	case r == nil || r.absent:
		return nameMissing
	case n == 3:
		return l.answerService(owner, r, depth)
	case r.kind == kindHeadless && (n == 4 && labels[0] == "_zone" ||
		n == 5 && labels[1] == "_zone" && (labels[0] == "pin" || labels[0] == "prefer")):
		return nameExists
	case n == 4:
		return l.answerEndpoint(owner, r, labels[0])
	case n == 5:
		return l.answerSRV(owner, r, anyEndpoint, func(p *namedPort) bool {
			return "_"+p.name == labels[0] && p.proto == labels[1]
		})
	case n > 5 && labels[n-4] == "_zone" && r.kind == kindHeadless:
		return l.answerTopologyZone(owner, r, strings.Join(labels[:n-5], "."), labels[n-5])
	}

	return nameMissing
}

// answerPod answers for <address>.<namespace>.pod.
func (l *zoneLookup) answerPod(owner string, labels []string) nameStatus {
	if len(labels) != 2 {
		return nameMissing
	}

	a, ok := parseAddrLabel([]byte(labels[0]))
	if l.zone.podNames == PodsVerified {
		ok = ok && l.zone.pods.Get([]byte(labels[0]+"."+labels[1])) != nil
	} else {
		ok = ok && l.zone.namespaces.Get([]byte(labels[1])) != nil
	}

	if !ok {
		return nameMissing
	}

	l.addAddrAnswer(owner, a)
	return nameExists
}

func (l *zoneLookup) answerService(owner string, r *serviceRecord, depth int) nameStatus {
	if r.kind == kindExternalName {
		l.reply.Answer = append(l.reply.Answer, &mdns.CNAME{
			Hdr:    l.zone.rrHeader(owner, mdns.TypeCNAME),
			Target: r.alias,
		})
		if l.qtype == mdns.TypeCNAME {
			l.matches++
			return nameExists
		}
		return l.followCNAME(r.alias, depth)
	}

	if l.qtype == mdns.TypeSRV { // all ports, as in CoreDNS; the specification leaves it open
		l.answerSRV(owner, r, anyEndpoint, func(*namedPort) bool { return true })
		return nameExists
	}

	addrs := r.serviceAddrs()
	l.forEachUntilFull(addrs.len(), func(i int) { l.addAddrAnswer(owner, addrs.addrAt(i)) })
	return nameExists
}

// forEachUntilFull calls f with indexes below n until the reply is full, so that a large service cannot delay other
// queries.
func (l *zoneLookup) forEachUntilFull(n int, f func(i int)) {
	first, limit := 0, l.reply.maxRecords
	if limit > 0 && n > limit {
		first = int(l.reply.Id) // varies which endpoints are returned
	}
	for i := 0; i < n && (limit == 0 || len(l.reply.Answer) < limit); i++ {
		f((first + i) % n)
	}
}

// answerEndpoint answers for one label below a service: an endpoint, or the protocol of a named port.
func (l *zoneLookup) answerEndpoint(owner string, r *serviceRecord, label string) nameStatus {
	if slices.ContainsFunc(r.ports, func(p namedPort) bool { return p.proto == label }) {
		return nameExists
	}

	addrs := r.addrsByLabel([]byte(label))
	for i := range addrs.len() {
		l.addAddrAnswer(owner, addrs.addrAt(i))
	}

	if addrs.len() == 0 {
		return nameMissing
	}

	return nameExists
}

// answerTopologyZone answers with the endpoints of a headless service in one topology zone. If that zone has none, mode
// "prefer" falls back to all endpoints and "pin" does not.
func (l *zoneLookup) answerTopologyZone(owner string, r *serviceRecord, zone, mode string) nameStatus {
	e := r.endpointAddrs()
	in := func(i int) bool { return r.inTopologyZone(zone, i) }
	first := 0
	for first < e.len() && !in(first) {
		first++
	}

	switch {
	case mode == "prefer" && first == e.len() && zone != "":
		return l.answerTopologyZone(owner, r, "", mode)
	case mode != "pin" && mode != "prefer":
		return nameMissing
	case l.qtype == mdns.TypeSRV:
		l.answerSRV(owner, r, in, func(*namedPort) bool { return true })
		return nameExists
	}

	l.forEachUntilFull(e.len(), func(i int) {
		if in(i) {
			l.addAddrAnswer(owner, e.addrAt(i))
		}
	})

	return nameExists
}

// anyEndpoint is the filter that accepts every endpoint.
func anyEndpoint(int) bool { return true }

func (l *zoneLookup) addAddrAnswer(owner string, a netip.Addr) {
	if a.Is4() && l.qtype == mdns.TypeA || a.Is6() && l.qtype == mdns.TypeAAAA {
		l.addAnswer(l.zone.addrRecord(owner, a))
	}
}

// answerSRV answers with the matching ports. The targets are the chosen endpoints of a headless service, or else the
// service itself.
func (l *zoneLookup) answerSRV(
	owner string, r *serviceRecord, chosen func(int) bool, matchPort func(*namedPort) bool,
) nameStatus {
	self := r.data[:r.ends[dataNamespace]] + ".svc." + l.zone.origin
	var srvs []*mdns.SRV
	found := false
	type key struct {
		target string
		number uint16 // 0: the target's address records
	}

	added := map[key]bool{}
	addTarget := func(p *namedPort, target string, addrs packedAddrs) {
		if l.qtype != mdns.TypeSRV || added[key{target, p.number}] { // already added for another port name or protocol
			return
		}
		srvs = append(srvs, &mdns.SRV{Hdr: l.zone.rrHeader(owner, mdns.TypeSRV), Port: p.number, Target: target})
		l.addAnswer(srvs[len(srvs)-1])
		for i := 0; i < addrs.len() && !added[key{target, 0}]; i++ {
			l.reply.Extra = append(l.reply.Extra, l.zone.addrRecord(target, addrs.addrAt(i)))
		}
		added[key{target, 0}], added[key{target, p.number}] = true, true
	}

	for i := range r.ports {
		p := &r.ports[i]
		if !matchPort(p) {
			continue
		}

		found = true
		if r.kind != kindHeadless {
			addTarget(p, self, r.vipAddrs())
			continue
		}

		l.forEachUntilFull(r.endpointAddrs().len(), func(j int) {
			if p.servedBy(j) && chosen(j) {
				addTarget(p, string(r.appendHostLabel(nil, j))+"."+self, r.addrsSharingName(j))
			}
		})
	}

	if !found {
		return nameMissing
	}

	for _, rr := range srvs {
		rr.Weight = srvWeight(len(srvs))
	}

	return nameExists
}

// srvWeight returns the weight of each of n SRV records (RFC 2782).
func srvWeight(n int) uint16 { return uint16(max(100/n, 1)) }

// answerReverse answers for a name in a reverse zone.
func (l *zoneLookup) answerReverse(owner, name string) nameStatus {
	z := l.zone
	p, ok := parseReverseName([]byte(name))
	if !p.IsSingleIP() {
		// In a restricted view all partial reverse names exist, so that they reveal nothing about hidden addresses.
		plain := z.staticNodeAt(name)
		if plain.below > 0 || ok && (l.reply.view.isRestricted() || z.owners.anyInPrefix(p)) {
			return nameExists
		}
		return nameMissing
	}

	found := nameMissing
	z.owners.eachOwner(p.Addr(), func(id uint32) {
		r := z.services.Get([]byte(z.serviceNames[id]))
		if !l.reply.view.showsNamespace(r.namespace()) {
			return
		}

		found = nameExists
		if l.qtype == mdns.TypePTR {
			l.addAnswer(&mdns.PTR{
				Hdr: z.rrHeader(owner, mdns.TypePTR),
				Ptr: string(z.appendPTRTarget(nil, r, p.Addr())),
			})
		}
	})

	return found
}

// appendPTRTarget appends the name of address a in service r.
func (z *Zone) appendPTRTarget(dst []byte, r *serviceRecord, a netip.Addr) []byte {
	if i := r.endpointIndex(a); i >= 0 {
		dst = append(r.appendHostLabel(dst, i), '.')
	}
	dst = append(dst, r.data[:r.ends[dataNamespace]]...)
	return append(append(dst, ".svc."...), z.origin...)
}

func (z *Zone) rrHeader(name string, rtype uint16) mdns.RR_Header {
	return mdns.RR_Header{Name: name, Rrtype: rtype, Class: mdns.ClassINET, Ttl: z.ttl}
}

func (z *Zone) addrRecord(name string, a netip.Addr) mdns.RR {
	if a.Is4() {
		return &mdns.A{Hdr: z.rrHeader(name, mdns.TypeA), A: a.AsSlice()}
	}
	return &mdns.AAAA{Hdr: z.rrHeader(name, mdns.TypeAAAA), AAAA: a.AsSlice()}
}

// soaRecord returns the zone's SOA record. Its last field is the TTL of negative answers (RFC 2308).
func (z *Zone) soaRecord(apex string) mdns.RR {
	return &mdns.SOA{
		Hdr: z.rrHeader(apex, mdns.TypeSOA), Ns: "ns.dns." + z.origin, Mbox: "hostmaster." + z.origin,
		Serial: z.serial.Load(), Refresh: soaRefresh, Retry: soaRetry, Expire: soaExpire, Minttl: z.ttl,
	}
}

// rotateAnswers rotates the records, to spread the load of clients that use only the first one.
func rotateAnswers(rrs []mdns.RR, by int) {
	first := 0
	for first < len(rrs) && rrs[first].Header().Rrtype == mdns.TypeCNAME {
		first++ // CNAMEs stay first and in order
	}

	rrs = rrs[first:]
	if len(rrs) < 2 {
		return
	}

	by %= len(rrs)
	turned := append(append(make([]mdns.RR, 0, len(rrs)), rrs[by:]...), rrs[:by]...)
	copy(rrs, turned)
}
