package announce

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// segment is an Ethernet in memory, with a neighbour that believes each claim that is sent to all.
type segment struct {
	t     *testing.T
	ports []*port
	cache sync.Map // the neighbour's: by address, the MAC
}

// port is a machine at a segment.
type port struct {
	*fakeTransport
	*Announcer
	segment  *segment
	link     link
	isCutOff atomic.Bool // from the other machines, but not from the neighbour
}

var bothFamilies = addrs("10.0.0.5", "fd00::5")

func simulateSegment(t *testing.T, machines int, test func(*segment)) {
	synctest.Test(t, func(t *testing.T) {
		s := &segment{t: t}
		for i := range machines {
			l := eth(1, "lan", byte(i+1), "10.0.0.0/24", "fd00::/64")
			p := &port{fakeTransport: newFake(l), segment: s, link: l}
			p.incoming = make(chan message, 1000)
			s.ports = append(s.ports, p)
		}

		for _, p := range s.ports {
			var err error
			p.Announcer, err = startAnnouncer(Config{}, p)
			s.check(err)
			defer p.Close()
		}

		test(s)
	})
}

func (s *segment) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (p *port) sendPacket(sent packet) error {
	m, ok := parseARP(sent.data)
	if sent.ipv6 {
		m, ok = parseND(sent.data, p.link.mac)
	}
	if !ok {
		p.segment.t.Errorf("an invalid packet: %v", sent)
	}

	m.link = 1
	isMulticast := sent.to[0]&1 != 0
	if isMulticast && m.claimed.IsValid() {
		p.segment.cache.Store(m.claimed, m.from)
	}

	for _, other := range p.segment.ports {
		isConnected := other != p && !p.isCutOff.Load() && !other.isCutOff.Load()
		if isConnected && (isMulticast || sent.to == other.link.mac) {
			other.incoming <- m
		}
	}

	return nil
}

// answers has the neighbour ask for an address.
func (p *port) answers(addr netip.Addr) bool {
	synctest.Wait()
	before := p.Stats().Answered
	p.incoming <- message{link: 1, from: mac{2, 0xff}, ip: addr.Next(), target: addr}
	synctest.Wait()

	return p.Stats().Answered > before
}

// expectOnly checks that one machine answers, and that the neighbour sends to that machine.
func (s *segment) expectOnly(when string, want *port) {
	s.t.Helper()
	for _, addr := range bothFamilies {
		for _, p := range s.ports {
			if got := p.answers(addr); got != (p == want) {
				s.t.Fatalf("%s: %v answers for %v: %v", when, p.link.mac, addr, got)
			}
		}

		if cached, _ := s.cache.Load(addr); cached != want.link.mac {
			s.t.Fatalf("%s: the neighbour has %v for %v; want %v", when, cached, addr, want.link.mac)
		}
	}
}

func TestStandbyTakesOverOnlyWhatNobodyAnswers(t *testing.T) {
	simulateSegment(t, 2, func(s *segment) {
		ctx, a, b := s.t.Context(), s.ports[0], s.ports[1]
		s.check(a.Set(ctx, bothFamilies))
		s.check(b.SetStandby(ctx, bothFamilies))
		time.Sleep(time.Minute)
		s.expectOnly("beside an elected node", a)

		s.check(a.SetStandby(ctx, bothFamilies))
		s.check(a.Set(ctx, nil))
		s.expectOnly("at the end of the election", a)
		time.Sleep(time.Minute)
		s.expectOnly("without an election", a)

		s.check(a.SetStandby(ctx, nil))
		time.Sleep(5 * time.Second)
		s.expectOnly("after the first node's end", b)
		if stats := b.Stats(); stats.Standby != 2 || stats.Addrs != 0 {
			s.t.Errorf("%+v", stats)
		}

		s.check(a.Set(ctx, bothFamilies))
		s.expectOnly("after a new election", a)
		time.Sleep(time.Minute)
		s.expectOnly("long after it", a)

		if a.Stats().Conflicts+b.Stats().Conflicts > 0 || b.Stats().Standby != 0 {
			s.t.Errorf("%+v, %+v", a.Stats(), b.Stats())
		}
	})
}

func TestStandbyGivesUpAfterAPartition(t *testing.T) {
	simulateSegment(t, 2, func(s *segment) {
		ctx, elected, cutOff := s.t.Context(), s.ports[0], s.ports[1]
		s.check(elected.Set(ctx, bothFamilies))
		time.Sleep(time.Minute)

		cutOff.isCutOff.Store(true)
		s.check(cutOff.SetStandby(ctx, bothFamilies))
		time.Sleep(time.Minute)
		if cutOff.Stats().Standby != 2 {
			s.t.Fatalf("%+v", cutOff.Stats())
		}

		cutOff.isCutOff.Store(false)
		time.Sleep(time.Second)
		s.expectOnly("a second after the partition", elected)
	})
}

func TestOneOfSeveralStandbysAnswers(t *testing.T) {
	simulateSegment(t, 5, func(s *segment) {
		for _, p := range s.ports {
			p.isCutOff.Store(true)
			s.check(p.SetStandby(s.t.Context(), bothFamilies))
		}
		time.Sleep(time.Minute)

		for _, p := range s.ports {
			p.isCutOff.Store(false)
		}
		time.Sleep(time.Minute)

		for _, addr := range bothFamilies {
			var answering []mac
			for _, p := range s.ports {
				if p.answers(addr) {
					answering = append(answering, p.link.mac)
				}
			}

			if cached, _ := s.cache.Load(addr); len(answering) != 1 || cached != answering[0] {
				s.t.Errorf("%v answer for %v, and the neighbour has %v", answering, addr, cached)
			}
		}
	})
}

// The machine may be at another switch now, where another machine has the address.
func TestStandbyProbesAgainAfterALossOfCarrier(t *testing.T) {
	simulateSegment(t, 1, func(s *segment) {
		p := s.ports[0]
		s.check(p.SetStandby(s.t.Context(), bothFamilies))
		time.Sleep(3 * time.Second)
		s.expectOnly("after three probes", p)

		replugged := p.link
		replugged.carrierChanges += 2
		p.changeLinks(nil, replugged)
		time.Sleep(2 * time.Second)
		if p.answers(bothFamilies[0]) {
			s.t.Error("it answers without three new probes")
		}

		time.Sleep(2 * time.Second)
		s.expectOnly("after three new probes", p)
	})
}
