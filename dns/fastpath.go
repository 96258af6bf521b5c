package dns

import (
	"bytes"
	"encoding/binary"
	"net/netip"

	mdns "github.com/miekg/dns"
)

// The fast path answers ordinary queries about services and static addresses directly from their packed records,
// without a general parser and without allocating. It must give the same answers as the slow path (slowpath.go), to
// which it leaves all rare cases.

// answerFast answers p's query. It returns false if the slow path must do so.
func (z *Zone) answerFast(p *replyWriter) bool {
	// Read this first: a name may be denied only if the zone was already synced when the name was looked up.
	synced := z.synced.Load()
	name := p.q.name
	p.ttl, p.flags = z.ttl, flagAuthoritative
	if z.staticCount.Load() > 0 {
		if node := staticOf(z).Get(name); node != nil {
			return z.answerFastStatic(p, &node.addrs)
		}
	}

	apex := z.origin
	var found, ok bool
	if rest, here := cutOrigin(name, z.origin); here {
		found, ok = z.answerFastService(p, rest)
	} else {
		apex, found, ok = z.answerFastPTR(p)
		ok = ok && (found || !z.fallThrough)
	}

	if !ok || !found && (!synced || z.wildcardCount.Load() > 0) {
		return false
	}
	if !found {
		p.flags |= mdns.RcodeNameError
	}
	if p.counts[answerSection] == 0 && p.flags&flagTruncated == 0 {
		z.addNegativeSOA(p, apex)
	}

	return true
}

// answerFastStatic answers an A or AAAA query for a name with static records. It returns false if the slow path must do
// so.
func (z *Zone) answerFastStatic(p *replyWriter, s *staticAddrs) bool {
	if !s.complete || s.inNamespace && p.q.view.isRestricted() {
		return false
	}

	switch p.q.qtype {
	case typeA:
		p.ttl = s.ttl4
	case typeAAAA:
		p.ttl = s.ttl6
	default:
		return false
	}

	p.addAddrRecords(s.packed)
	p.static = p.counts[answerSection] > 0
	if !p.static && p.flags&flagTruncated == 0 {
		p.ttl = z.ttl
		z.addNegativeSOA(p, z.origin)
	}

	return true
}

// serviceBucket returns the hash bucket that a query for name will read, or nil if name does not have the form of a
// service name.
func (z *Zone) serviceBucket(name []byte) *hashBucket[serviceRecord] {
	name, ok := cutOrigin(name, z.origin)
	name, svc := bytes.CutSuffix(name, []byte(".svc"))
	if !ok || !svc {
		return nil
	}
	dot := bytes.LastIndexByte(name, '.')
	return z.services.bucketFor(name[bytes.LastIndexByte(name[:max(dot, 0)], '.')+1:])
}

// cutOrigin returns the part of name before ".origin".
func cutOrigin(name []byte, origin string) ([]byte, bool) {
	n := len(name) - len(origin) - 1
	if n <= 0 || name[n] != '.' || string(name[n+1:]) != origin {
		return nil, false
	}
	return name[:n], true
}

// answerFastService answers for a name relative to the origin. found reports whether the name exists; ok is false if
// the slow path must decide.
func (z *Zone) answerFastService(p *replyWriter, name []byte) (found, ok bool) {
	dot := bytes.LastIndexByte(name, '.')
	switch string(name[dot+1:]) {
	case "svc":
	case "pod", "dns", "dns-version":
		return false, false
	default:
		return false, true
	}

	if dot < 0 {
		return false, false
	}

	name = name[:dot]
	dot = bytes.LastIndexByte(name, '.')
	if dot < 0 {
		return z.namespaces.Get(name) != nil, !p.q.view.isRestricted()
	}

	start := bytes.LastIndexByte(name[:dot], '.') + 1
	r := z.services.Get(name[start:])
	if r == nil && z.fetch != nil {
		if namespace := string(name[dot+1:]); z.mayFetch(namespace, p.q.view) && z.fetch(namespace) != nil {
			return false, false
		}
		r = z.services.Get(name[start:]) // a fetch may have ended since the first lookup
	}

	switch {
	case r == nil || r.absent || !p.q.view.showsNamespace(r.namespace()):
		return false, true
	case r.kind == kindExternalName:
		return false, start > 0
	case start == 0:
		p.addAddrRecords(r.serviceAddrs())
		return true, p.q.qtype != typeSRV
	}

	return z.answerFastEndpointOrPort(p, r, name[:start-1])
}

// answerFastEndpointOrPort answers for a name relative to a service: an endpoint or a port.
func (z *Zone) answerFastEndpointOrPort(p *replyWriter, r *serviceRecord, name []byte) (found, ok bool) {
	if dot := bytes.IndexByte(name, '.'); dot >= 0 {
		proto := name[dot+1:]
		if bytes.IndexByte(proto, '.') >= 0 || string(proto) == "_zone" {
			return false, false
		}
		return z.answerFastSRV(p, r, name[:dot], proto), true
	}

	if name[0] == '_' {
		return false, false
	}

	addrs := r.addrsByLabel(name)
	p.addAddrRecords(addrs)
	return addrs.len() > 0, true
}

// srvTargetOffset is the offset of the target in an SRV record: after name pointer, type, class, TTL, length, priority,
// weight and port.
const srvTargetOffset = 18

// answerFastSRV answers for a named port, and reports whether it exists.
func (z *Zone) answerFastSRV(p *replyWriter, r *serviceRecord, name, proto []byte) bool {
	if r.kind == kindClusterIP {
		q := r.findPortBySRVName(name, proto)
		if q != nil && p.q.qtype == typeSRV {
			z.addServiceSRV(p, r, q.number)
		}
		return q != nil
	}

	total := 0
	r.eachSRVTarget(name, proto, 0, func(*namedPort, int) bool { total++; return true })
	if total == 0 || p.q.qtype != typeSRV {
		return total > 0
	}

	from, at := int(binary.BigEndian.Uint16(p.q.request)), len(p.out)
	if !r.eachSRVTarget(name, proto, from, func(q *namedPort, i int) bool {
		return z.addSRVRecord(p, r, q.number, i, srvWeight(total))
	}) {
		p.flags |= flagTruncated
		return true
	}

	end := len(p.out)
	if !r.eachSRVTarget(name, proto, from, func(_ *namedPort, i int) bool {
		ok := z.addTargetAddrs(p, r, i, at+srvTargetOffset)
		at += 12 + int(binary.BigEndian.Uint16(p.out[at+10:]))
		return ok
	}) {
		// Omitting additional records does not set TC (RFC 2181, section 9).
		p.out, p.counts[additionalSection] = p.out[:end], 0
	}

	return true
}

// addServiceSRV adds an SRV record that points to the service itself, and the VIPs as additional records.
func (z *Zone) addServiceSRV(p *replyWriter, r *serviceRecord, number uint16) {
	at := len(p.out)
	if !z.addSRVRecord(p, r, number, 0, srvWeight(1)) {
		p.flags |= flagTruncated
		return
	}
	if end := len(p.out); !z.addTargetAddrs(p, r, 0, at+srvTargetOffset) {
		p.out, p.counts[additionalSection] = p.out[:end], 0
	}
}

// addSRVRecord adds an SRV record that points to the i-th endpoint, or to the service if it has VIPs.
func (z *Zone) addSRVRecord(p *replyWriter, r *serviceRecord, number uint16, i int, weight uint16) bool {
	begin := len(p.out)
	data := p.beginRecord(qnameOffset, typeSRV)
	p.out = append(p.out, 0, 0, byte(weight>>8), byte(weight), byte(number>>8), byte(number))
	z.addTargetName(p, r, i) // not compressed (RFC 2782)
	return p.endRecord(answerSection, begin, data)
}

// addTargetAddrs adds the addresses of an SRV target as additional records. name is the offset of the target in the
// message.
func (z *Zone) addTargetAddrs(p *replyWriter, r *serviceRecord, i, name int) bool {
	addrs := r.vipAddrs()
	if r.kind == kindHeadless {
		addrs = r.addrsSharingName(i)
	}

	for _, f := range [...]struct {
		rtype uint16
		all   string
		size  int
	}{{typeA, addrs.v4, 4}, {typeAAAA, addrs.v6, 16}} {
		for ; len(f.all) > 0; f.all = f.all[f.size:] {
			begin := len(p.out)
			if name < 1<<14 {
				p.appendNamePointer(name)
			} else {
				z.addTargetName(p, r, i)
			}

			data := p.appendRRHeader(f.rtype)
			p.out = append(p.out, f.all[:f.size]...)
			if !p.endRecord(additionalSection, begin, data) {
				return false
			}
		}
	}

	return true
}

// addTargetName adds the name of the i-th endpoint if r is headless, otherwise the name of the service.
func (z *Zone) addTargetName(p *replyWriter, r *serviceRecord, i int) {
	if r.kind == kindHeadless {
		p.appendEndpointLabel(r, i)
	}
	z.addServiceName(p, r)
}

func (z *Zone) addServiceName(p *replyWriter, r *serviceRecord) {
	name, space := r.serviceName(), r.namespace()
	out := append(append(p.out, byte(len(name))), name...)
	out = append(append(out, byte(len(space))), space...)
	p.out = append(append(out, "\x03svc"...), z.wireOrigin...)
}

// answerFastPTR answers for a complete reverse name, and returns the origin that it is under.
func (z *Zone) answerFastPTR(p *replyWriter) (apex string, found, ok bool) {
	for _, o := range z.reverse {
		if _, here := cutOrigin(p.q.name, o); here {
			apex = o
			break
		}
	}

	prefix, ok := parseReverseName(p.q.name)
	if p.q.qtype != typePTR || apex == "" || !ok || !prefix.IsSingleIP() {
		return apex, false, false
	}

	z.mu.RLock()
	defer z.mu.RUnlock()

	z.owners.eachOwner(prefix.Addr(), func(id uint32) {
		if r := z.services.Get([]byte(z.serviceNames[id])); p.q.view.showsNamespace(r.namespace()) {
			found, ok = true, ok && z.addPTRRecord(p, r, prefix.Addr())
		}
	})

	return apex, found, ok
}

func (z *Zone) addPTRRecord(p *replyWriter, r *serviceRecord, a netip.Addr) bool {
	begin := len(p.out)
	data := p.beginRecord(qnameOffset, typePTR)
	if i := r.endpointIndex(a); i >= 0 {
		p.appendEndpointLabel(r, i)
	}
	z.addServiceName(p, r)
	return p.endRecord(answerSection, begin, data)
}

// addNegativeSOA adds the SOA record of a negative answer (RFC 2308). Its names are compressed against the question.
func (z *Zone) addNegativeSOA(p *replyWriter, apex string) {
	at := p.q.end - 4 - len(apex) - 1
	data := p.beginRecord(at, typeSOA)
	p.appendLabel("ns")
	p.appendLabel("dns")

	if apex == z.origin {
		p.appendNamePointer(at)
	} else {
		at = len(p.out)
		p.out = append(p.out, z.wireOrigin...)
	}

	p.appendLabel("hostmaster")
	p.appendNamePointer(at)
	for _, n := range [...]uint32{z.serial.Load(), soaRefresh, soaRetry, soaExpire, z.ttl} {
		p.out = binary.BigEndian.AppendUint32(p.out, n)
	}

	p.endRecord(authoritySection, data, data)
}
