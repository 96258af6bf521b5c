package dns

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/validation"
	mdns "github.com/miekg/dns"
)

// hostTable holds Config.Hosts and their reverse names, by canonical name. Once filled, it is safe for concurrent
// reads.
type hostTable map[string]*hostSource

// hostSource answers for one name of a hostTable.
type hostSource struct {
	rrs []mdns.RR
}

// SetHosts replaces all of Config.Hosts in one step; nil removes them. A query that arrives after SetHosts has returned
// sees the change, whatever a [Forwarder] has cached for its name. The server keeps no reference to the map.
//
// The error joins a [*clusterparts.FieldError] for each invalid name, or says why the server has stopped. After an
// error the hosts are unchanged.
func (s *Server) SetHosts(hosts map[string][]Record) error {
	if s.ctx.Err() != nil {
		return s.stopReason()
	}

	errs := validation.FieldErrors{Object: "dns.Server.SetHosts"}
	table := newHostTable(hosts, &errs)
	if err := errs.Err(); err != nil {
		return err
	}

	s.hosts.Store(table)
	return nil
}

// newHostTable builds the table for Config.Hosts, and adds their faults to errs.
func newHostTable(hosts map[string][]Record, errs *validation.FieldErrors) hostTable {
	table := hostTable{}
	for name, records := range hosts {
		path := fmt.Sprintf("Hosts[%q]", name)
		owner := canonicalName(name)

		switch _, err := checkVisible(name); {
		case err != nil:
			errs.Addf(path, "%v", err)
		case owner == "" || owner == "." || strings.HasPrefix(owner, "*"):
			errs.Addf(path, "must be a domain name below the root, without *; a Zone can have wildcards")
		case table[owner] != nil:
			errs.Addf(path, "differs from another host only in case or the trailing dot")
		case len(records) == 0:
			errs.Addf(path, "has no records")
		default:
			rrs, err := parseHostRecords(owner, records)
			if err != nil {
				errs.Addf(path, "%v", err)
			}
			table[owner] = &hostSource{rrs}
		}
	}

	table.addReverseNames()
	return table
}

func parseHostRecords(owner string, records []Record) (rrs []mdns.RR, err error) {
	validator := recordValidator{}
	for _, r := range records {
		rr, err := parseStaticRecord(owner, r, ".", defaultTTL)
		if err != nil {
			return nil, err
		}
		if err := validator.validate(rr, rrs, "."); err != nil {
			return nil, err
		}
		rrs = append(rrs, rr)
	}

	return rrs, nil
}

// addReverseNames adds a PTR record for each address, unless the table has the address's reverse name already.
func (t hostTable) addReverseNames() {
	pointers := map[string][]mdns.RR{}
	for _, owner := range slices.Sorted(maps.Keys(t)) {
		for _, rr := range t[owner].rrs {
			if name := reverseNameOf(rr); name != "" && t[name] == nil {
				header := mdns.RR_Header{Name: name, Rrtype: typePTR, Class: classIN, Ttl: defaultTTL}
				pointers[name] = append(pointers[name], &mdns.PTR{Hdr: header, Ptr: owner})
			}
		}
	}

	for name, rrs := range pointers {
		t[name] = &hostSource{rrs}
	}
}

// reverseNameOf returns the reverse name of the address in rr, or "" if rr has no address that identifies a host.
func reverseNameOf(rr mdns.RR) string {
	var ip net.IP
	switch rr := rr.(type) {
	case *mdns.A:
		ip = rr.A
	case *mdns.AAAA:
		ip = rr.AAAA
	}

	if ip == nil || ip.IsUnspecified() || ip.IsLoopback() { // block lists give these to thousands of names
		return ""
	}

	name, _ := mdns.ReverseAddr(ip.String()) // it fails only for what is no address
	return name
}

func (h *hostSource) isReady() bool { return true }

// answerSlow fills in reply, which holds the question. A host is in no zone, so an empty answer has no SOA record, and
// clients do not cache it (RFC 2308, section 5).
func (h *hostSource) answerSlow(reply *slowReply, _ string, qtype uint16) {
	reply.Authoritative, reply.static = true, true

	wanted := qtype
	if !hasRecordType(h.rrs, qtype) {
		wanted = mdns.TypeCNAME
	}

	for _, rr := range h.rrs {
		if rr.Header().Rrtype != wanted || len(reply.Answer) == reply.maxRecords {
			continue
		}

		rr = mdns.Copy(rr)
		rr.Header().Name = reply.Question[0].Name
		reply.Answer = append(reply.Answer, rr)

		if alias, ok := rr.(*mdns.CNAME); ok && qtype != mdns.TypeCNAME {
			reply.target = alias.Target
		}
	}

	rotateAnswers(reply.Answer, int(reply.Id))
}
