package dns

import (
	"strings"

	mdns "github.com/miekg/dns"
)

// searchDomain is the suffix of names that request a server-side search (kubernetes/enhancements#967).
const searchDomain = "ap.k8s.io."

// searchSource answers the names under searchDomain.
type searchSource struct{ zone *Zone }

func (s searchSource) isReady() bool { return s.zone.isReady() }

// Search returns a route, such as "cluster.local.ap.k8s.io.", and a source for it that walks a pod's search list on the
// server. If the only search domain in /etc/resolv.conf is "search.shop.cluster.local.ap.k8s.io", pods in the namespace
// shop resolve "web", "web.shop" and "www.example.com" with one query each instead of up to four. Names that are not in
// the zone go to the matching [Forwarder], if there is one.
func (z *Zone) Search() (string, Source) { return z.origin + searchDomain, searchSource{z} }

// answerSearch fills in a CNAME to the first name of the search list that exists, followed by that name's records.
func (s searchSource) answerSearch(m *slowReply, name string, qtype uint16) {
	list, _ := strings.CutSuffix(name, "."+s.zone.origin+searchDomain)
	short, namespace, isSearch := strings.CutLast(list, ".search.")
	if !isSearch {
		m.Rcode = mdns.RcodeNameError
		return
	}

	short += "."
	for _, full := range []string{
		short + namespace + ".svc." + s.zone.origin,
		short + "svc." + s.zone.origin,
		short + s.zone.origin,
		short,
	} {
		if _, ok := mdns.IsDomainName(full); !ok || !mdns.IsSubDomain(s.zone.origin, full) {
			continue
		}

		if m.hosts[full] != nil {
			m.Answer, m.target, m.searched = []mdns.RR{s.cnameTo(m, full)}, full, full
			return
		}

		found := m.subquery(full, qtype)
		s.zone.answerSlow(&found, full, qtype)
		if found.Rcode != mdns.RcodeNameError {
			m.Rcode, m.Ns, m.Extra, m.static, m.target = found.Rcode, found.Ns, found.Extra, found.static, found.target
			m.Answer = append([]mdns.RR{s.cnameTo(m, full)}, found.Answer...)
			m.searched = full
			return
		}
	}

	m.Rcode, m.target, m.searched = mdns.RcodeNameError, short, short
	m.Answer = []mdns.RR{s.cnameTo(m, short)}
}

func (s searchSource) cnameTo(m *slowReply, target string) mdns.RR {
	return &mdns.CNAME{Hdr: s.zone.rrHeader(m.Question[0].Name, mdns.TypeCNAME), Target: target}
}
