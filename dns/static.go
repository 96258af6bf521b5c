package dns

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	mdns "github.com/miekg/dns"
)

// maxTTL is the highest TTL of a static record, in seconds (RFC 2181, section 8).
const maxTTL = 1<<31 - 1

// Record is a static resource record.
type Record struct {
	Type string        // "A", "AAAA", "CNAME", "MX", "TXT" …: any type with a name and a text form
	TTL  time.Duration // 0: the zone's, or 5 s for a host; whole seconds, below 2³¹, or [ZeroTTL]
	Data string        // as in a zone file: "10.0.0.7", "10 mail.corp.test."
}

// Set replaces all static records of a name. The name is relative to the origin unless it ends in a dot; "@" and ""
// mean the origin. Names in Data follow the same rule. An absolute name may also be in one of the zone's reverse
// prefixes. "*.x" is a wildcard for the names below x that do not otherwise exist (RFC 4592).
//
// Static records are served even before the zone is synced, and take precedence over a service of the same name.
//
// Set returns a [*clusterparts.FieldError] and changes nothing if the records do not parse, conflict (a CNAME beside
// other records, a duplicate, different TTLs for one type), or delegate (NS below an origin, DNAME). To delegate a
// name, route it to a [Forwarder]. NS records at an origin replace the generated NS record.
func (z *Zone) Set(name string, records ...Record) error {
	owner, err := z.ownerName(name)
	if err != nil {
		return err
	}

	var rrs []mdns.RR
	validator := recordValidator{}
	for i, r := range records {
		rr, err := parseStaticRecord(owner, r, z.origin, z.ttl)
		if err != nil {
			return recordError(owner, fmt.Sprintf("[%d]", i), err)
		}
		if err := validator.validate(rr, rrs, z.apexOf(owner)); err != nil {
			return recordError(owner, "", err)
		}
		rrs = append(rrs, rr)
	}

	z.setStaticRecords(owner, rrs)
	return nil
}

// Delete removes all static records of a name. A name without static records is not an error.
func (z *Zone) Delete(name string) error { return z.Set(name) }

// replaceStaticRecords replaces all static records with those of a zone file, of which skipped were left out.
func (z *Zone) replaceStaticRecords(all map[string][]mdns.RR, skipped int) {
	z.replaceMu.Lock()
	defer z.replaceMu.Unlock()

	z.mu.Lock()
	staticOf(z).All(func(owner string, p *staticNode) {
		if all[owner] == nil && len(p.rrs) > 0 {
			all[owner] = nil
		}
	})
	z.mu.Unlock()

	for owner, rrs := range all { // locks once per name, so that queries continue
		z.setStaticRecords(owner, rrs)
	}

	z.mu.Lock()
	defer z.mu.Unlock()

	z.staticLoaded, z.skipped = true, skipped
	z.updateSynced()
}

func recordError(object, path string, err error) error {
	return &clusterparts.FieldError{Object: object, Path: path, Reason: err.Error()}
}

// ownerName returns the absolute, lower-case form of name, which must be in the zone.
func (z *Zone) ownerName(name string) (string, error) {
	if _, err := checkVisible(name); err != nil {
		return "", recordError(name, "name", err)
	}

	full := name
	switch {
	case name == "" || name == "@":
		full = z.origin
	case !strings.HasSuffix(name, "."):
		full += "." + z.origin
	}

	full = canonicalName(full)
	if full == "" {
		return "", recordError(name, "name", errors.New("not a domain name"))
	}

	if apex := z.apexOf(full); !mdns.IsSubDomain(apex, full) {
		return "", recordError(name, "name", fmt.Errorf("not below %s", z.origin))
	}

	return full, nil
}

// parseStaticRecord converts r. origin completes its relative names, and ttl is the default in seconds.
func parseStaticRecord(owner string, r Record, origin string, ttl uint32) (mdns.RR, error) {
	if r.TTL != 0 {
		if r.TTL < 0 || r.TTL > maxTTL*time.Second || r.TTL%time.Second != 0 && r.TTL != ZeroTTL {
			return nil, fmt.Errorf("TTL %v is not between 0 and %d s in whole seconds", r.TTL, maxTTL)
		}
		ttl = uint32(r.TTL / time.Second)
	}

	typ := strings.ToUpper(r.Type)
	code, ok := mdns.StringToType[typ]
	switch {
	case !ok:
		return nil, fmt.Errorf("unknown type %q", r.Type)
	case code == mdns.TypeSOA || code == mdns.TypeOPT || code == mdns.TypeANY || code == mdns.TypeAXFR ||
		code == mdns.TypeIXFR:
		return nil, fmt.Errorf("type %s cannot be set", typ)
	case strings.ContainsAny(r.Data, "\n\r"):
		return nil, errors.New("data spans lines")
	}

	entry := fmt.Sprintf("%s %d IN %s %s\n", owner, ttl, typ, r.Data)
	if _, err := checkVisible(entry); err != nil {
		return nil, err
	}

	p := mdns.NewZoneParser(strings.NewReader(entry), origin, "")
	rr, ok := p.Next()
	switch {
	case p.Err() != nil:
		return nil, fmt.Errorf("data %q of type %s: %w", r.Data, typ, p.Err())
	case !ok || rr.Header().Rrtype != code || rr.Header().Name != owner:
		return nil, fmt.Errorf("name %q and data %q do not form a record of type %s", owner, r.Data, typ)
	}

	return rr, nil
}

// validate rejects a record that cannot be served beside the others of its name. Only apex may have NS records. From
// one call for a name to the next, others may only be appended to.
func (v recordValidator) validate(rr mdns.RR, others []mdns.RR, apex string) error {
	if h := rr.Header(); h.Rrtype == mdns.TypeDNAME || h.Rrtype == mdns.TypeNS && h.Name != apex {
		return errors.New("delegation (NS, DNAME) is not supported: route the name to a Forwarder")
	}
	if _, err := packRecord(rr); err != nil { // the parser does not check base64 and hex
		return fmt.Errorf("invalid data: %w", err)
	}

	for _, other := range v.rivalsOf(rr, others) {
		if err := checkRecordConflict(rr, other); err != nil {
			return err
		}
	}

	return nil
}

// checkRecordConflict rejects a CNAME beside other records (RFC 1034, section 3.6.2), duplicates, and different TTLs
// within one type (RFC 2181, section 5). Signatures have the TTL of what they sign (RFC 4034, section 3).
func checkRecordConflict(rr, other mdns.RR) error {
	switch a, b := rr.Header().Rrtype, other.Header().Rrtype; {
	case a == mdns.TypeCNAME && !mayAccompanyCNAME(b), b == mdns.TypeCNAME && !mayAccompanyCNAME(a):
		return errors.New("a CNAME must be the only record of its name")
	case mdns.IsDuplicate(rr, other):
		return fmt.Errorf("duplicate record: %v", rr)
	case a == b && a != mdns.TypeRRSIG && rr.Header().Ttl != other.Header().Ttl:
		return fmt.Errorf("records of type %v have different TTLs", mdns.Type(a))
	}
	return nil
}

// mayAccompanyCNAME reports whether a name may have records of a type beside a CNAME (RFC 4035, section 2.5).
func mayAccompanyCNAME(rtype uint16) bool {
	return rtype == mdns.TypeRRSIG || rtype == mdns.TypeNSEC || rtype == mdns.TypeKEY
}

func hasRecordType(rrs []mdns.RR, rtype uint16) bool {
	return slices.ContainsFunc(rrs, func(rr mdns.RR) bool { return rr.Header().Rrtype == rtype })
}

// staticNode holds the static records of one name. An empty non-terminal is a node without records.
type staticNode struct {
	addrs staticAddrs
	rrs   []mdns.RR
	below int // number of names with static records at or below this one
}

// staticAddrs are the A and AAAA records of a staticNode, for the fast path.
type staticAddrs struct {
	packed      packedAddrs
	ttl4, ttl6  uint32
	complete    bool // they are all that a query for either type needs: the name has records, and is no alias
	inNamespace bool // a View may hide the name
}

// packStaticAddrs prepares the records of owner for the fast path.
func (z *Zone) packStaticAddrs(owner string, rrs []mdns.RR) (s staticAddrs) {
	if len(rrs) == 0 || z.apexOf(owner) != z.origin || hasRecordType(rrs, mdns.TypeCNAME) {
		return staticAddrs{}
	}

	var v4, v6 []byte
	for _, rr := range rrs {
		switch rr := rr.(type) {
		case *mdns.A:
			if rr.A.To4() == nil { // the parser admits a record without data
				return staticAddrs{}
			}
			v4, s.ttl4 = append(v4, rr.A.To4()...), rr.Hdr.Ttl
		case *mdns.AAAA:
			if len(rr.AAAA) != net.IPv6len {
				return staticAddrs{}
			}
			v6, s.ttl6 = append(v6, rr.AAAA...), rr.Hdr.Ttl
		}
	}

	s.packed, s.complete = packedAddrs{v4: string(v4), v6: string(v6)}, true
	s.inNamespace = mdns.IsSubDomain("svc."+z.origin, owner) || mdns.IsSubDomain("pod."+z.origin, owner)
	return s
}

func (z *Zone) staticNodeAt(name string) staticNode {
	if p := staticOf(z).Get([]byte(name)); p != nil {
		return *p
	}
	return staticNode{}
}

// setStaticRecords replaces owner's static records and updates the counts of its ancestors.
func (z *Zone) setStaticRecords(owner string, rrs []mdns.RR) {
	addrs := z.packStaticAddrs(owner, rrs)

	z.mu.Lock()
	defer z.mu.Unlock()

	p := z.staticNodeAt(owner)
	by := min(len(rrs), 1) - min(len(p.rrs), 1)
	if len(rrs) == 0 && by == 0 {
		return
	}

	z.serial.Add(1)
	staticOf(z).Set(owner, staticNode{addrs: addrs, rrs: rrs, below: p.below})
	if by == 0 {
		return
	}
	if strings.HasPrefix(owner, "*.") {
		z.wildcardCount.Add(int32(by))
	}

	z.staticCount.Add(int32(by))
	apex := z.apexOf(owner)
	for name := owner; ; {
		p := z.staticNodeAt(name)
		p.below += by
		if p.below > 0 {
			staticOf(z).Set(name, p)
		} else {
			staticOf(z).Delete(name)
		}

		if name == apex {
			return
		}

		name = parentName(name)
	}
}

// staticOf returns a zone's static names. Importers cannot reach their table's type, and so do not compile it again.
func staticOf(z *Zone) *hashTable[staticNode] { return z.static.(*hashTable[staticNode]) }
