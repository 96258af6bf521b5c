package netpolicy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// Denial is a packet that was dropped.
type Denial struct {
	Time      time.Time // the kernel's timestamp or, without one, when the packet was read
	Flow      Flow
	Direction Direction // of the rules that dropped it; empty for an unknown address (Counters.Unknown) and if Spoofed
	Spoofed   bool      // it came from a pod's address, but not through the interface that routes to the pod
	Limited   bool      // it exceeded the limit of the rule that allows it
	Decision  Decision  // by the policies in force, which may be newer than the packet
	Src, Dst  string    // the keys of the pods; empty for an end that is not a pod
}

// ErrNotLogged is returned by Denied if Config.LogDenied is off.
var ErrNotLogged = errors.New("netpolicy: denied packets are not logged: set LogDenied")

// Denied yields dropped packets until ctx ends or the Enforcer is closed; the last pair carries ctx's error or
// clusterparts.ErrClosed. At most 1,000 packets per second and direction are logged, while Counters counts all of them.
// A network namespace allows one reader at a time. The loop body may call Close, which does not wait for it.
func (e *Enforcer) Denied(ctx context.Context) iter.Seq2[Denial, error] {
	return func(yield func(Denial, error) bool) {
		if !e.cfg.LogDenied {
			yield(Denial{}, ErrNotLogged)
			return
		}

		var log *conntrack.Log
		defer func() {
			if log != nil {
				_ = log.Close()
			}
		}()

		for {
			packets, err := e.receiveLoggedPackets(ctx, &log)
			if err != nil {
				yield(Denial{}, err)
				return
			}

			e.mu.Lock()
			p := e.applied
			e.mu.Unlock()

			for i := range packets {
				if d, ok := p.parseDenial(&packets[i]); ok && !yield(d, nil) {
					return
				}
			}
		}
	}
}

// receiveLoggedPackets waits for packets from nflog. It opens *log on first use.
func (e *Enforcer) receiveLoggedPackets(ctx context.Context, log **conntrack.Log) ([]conntrack.Packet, error) {
	run, end, err := e.owner.BeginCall(ctx)
	if err != nil {
		return nil, err
	}
	defer end()

	if *log == nil {
		*log, err = conntrack.OpenLog(conntrack.LogConfig{
			NetNS: fmt.Sprintf("/proc/self/fd/%d", e.ns.Fd()),
			Group: nft.LogGroup,
		})
		if err != nil {
			return nil, fmt.Errorf("netpolicy: reading denied packets: %w", err)
		}
	}

	packets, err := (*log).Receive(run)
	if err != nil {
		return nil, cmp.Or(ctx.Err(), context.Cause(run), err)
	}

	return packets, nil
}

// parseDenial decodes a logged packet. It returns false if the packet is truncated or was logged by foreign rules.
func (p *Policies) parseDenial(packet *conntrack.Packet) (Denial, bool) {
	of, ours := rules.LogPrefixes[packet.Prefix]
	t, ok := packet.Tuple()
	if !ours || !ok {
		return Denial{}, false
	}

	d := Denial{Time: packet.Time, Flow: Flow{Src: t.Src, Dst: t.Dst, Proto: protocolOfNumber(t.Proto), Service: true},
		Spoofed: packet.Prefix == rules.LogSpoofed, Limited: strings.HasSuffix(packet.Prefix, rules.LogLimited)}
	for _, x := range of {
		d.Direction = directions[x]
	}

	if d.Time.IsZero() {
		d.Time = time.Now()
	}

	if p != nil {
		d.Decision = p.Allowed(d.Flow)
		d.Src, d.Dst = p.podKeyAt(d.Flow.Src.Addr()), p.podKeyAt(d.Flow.Dst.Addr())
	}

	return d, true
}

func (d Denial) String() string {
	end := func(pod string, addr fmt.Stringer) string {
		if pod == "" {
			return addr.String()
		}
		return pod + " (" + addr.String() + ")"
	}

	step := d.Decision.Ingress
	if d.Direction == Egress {
		step = d.Decision.Egress
	}

	why := step.String()
	switch {
	case d.Limited:
		why = "too many a second: " + why
	case d.Spoofed:
		why = "the source is forged"
	case d.Direction == "":
		why = "no pod has the address"
	}

	return fmt.Sprintf("%s %s > %s: %s", d.Flow.canonicalProto(), end(d.Src, d.Flow.Src), end(d.Dst, d.Flow.Dst), why)
}
