package membership

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// admission is the result of Config.Admit for a boot.
type admission struct {
	admitted bool
	at       time.Time
}

const admissionRetryAfter = time.Minute // for a boot that was rejected

var (
	errNotMember = errors.New("membership: not accepted as a member")
	// errUnchecked is how every member begins with TLS or Admit. If a check fails, that is logged with its reason.
	errUnchecked = errors.New("membership: not accepted before its checks have passed")
)

// NotifyAlive rejects nodes that are malformed, not authenticated or not admitted.
func (in *inbox) NotifyAlive(n *memberlist.Node) error {
	_, _, nameOK := splitWireName(n.Name)
	_, metaOK := decodeMeta(n.Meta)
	_, addrOK := gossipAddrOf(n)
	if !nameOK || !metaOK || !addrOK {
		in.onMalformed()
		return errNotMember
	}

	if !in.auth.VerifyAnnouncement(n.Name, n.Addr, n.Port, n.Meta, [6]byte{
		n.PMin, n.PMax, n.PCur, n.DMin, n.DMax, n.DCur,
	}) {
		return errUnchecked // its proof may be on its way
	}

	in.mu.Lock()
	defer in.mu.Unlock()

	if _, ok := in.up[n.Name]; ok {
		return nil
	}

	if len(in.up) >= maxMembers {
		return errNotMember
	}
	if in.admissions == nil || n.Name == in.self || in.admissions[n.Name].admitted {
		return nil
	}
	if len(in.applicants) < maxUnknownBoots && time.Since(in.admissions[n.Name].at) > admissionRetryAfter {
		in.applicants[n.Name], _ = gossipAddrOf(n)
	}

	return errUnchecked // gossip announces it again once it is admitted
}

// takeApplicants removes and returns the boots that wait for admission, and prunes old results.
func (in *inbox) takeApplicants() map[string]netip.AddrPort {
	in.mu.Lock()
	defer in.mu.Unlock()

	k := in.applicants
	in.applicants = map[string]netip.AddrPort{}
	for w, a := range in.admissions {
		if _, up := in.up[w]; !up && time.Since(a.at) > 2*admissionRetryAfter {
			delete(in.admissions, w)
		}
	}

	return k
}

func (in *inbox) recordAdmission(wire string, admitted bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.admissions[wire] = admission{admitted, time.Now()}
}

// runAdmissionLoop calls Config.Admit for the boots that wait for admission.
func (m *Members) runAdmissionLoop() {
	for m.sleepUnlessClosed(m.cfg.GossipInterval) {
		for wire, addr := range m.inbox().takeApplicants() {
			name, _, _ := splitWireName(wire) // validated by NotifyAlive
			err := m.cfg.Admit(name, addr)
			if err != nil {
				m.drops.countDrop(packet.NotAdmitted, net.TCPAddrFromAddrPort(addr), slog.String("name", name),
					slog.Any("error", err))
			}
			m.inbox().recordAdmission(wire, err == nil)
		}
	}
}
