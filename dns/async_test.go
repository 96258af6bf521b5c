package dns

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	mdns "github.com/miekg/dns"
)

// slowSource takes half a second per answer, and does not preserve the ID or the case.
type slowSource struct {
	records int
	asked   chan question
}

func (s *slowSource) isReady() bool { return true }

func (s *slowSource) lookupCached(dst []byte, _ question) ([]byte, bool) { return dst, false }

func (s *slowSource) resolveAsync(_ *Server, q question, done func([]byte)) {
	if s.asked != nil {
		s.asked <- question{name: bytes.Clone(q.name), qtype: q.qtype, do: q.do, cd: q.cd}
	}

	name, _, err := mdns.UnpackDomainName(q.name, 0)
	if err != nil || strings.HasPrefix(name, "broken") {
		time.AfterFunc(time.Second/2, func() { done(nil) })
		return
	}

	m := new(mdns.Msg).SetQuestion(strings.ToLower(name), q.qtype)
	m.Response, m.RecursionAvailable, m.Compress = true, true, true
	for i := range s.records {
		m.Answer = append(m.Answer, &mdns.A{A: net.IPv4(192, 0, 2, byte(i)),
			Hdr: mdns.RR_Header{Name: m.Question[0].Name, Rrtype: mdns.TypeA, Class: mdns.ClassINET, Ttl: 7}})
	}

	text, err := m.Pack()
	if err != nil {
		panic(err)
	}

	time.AfterFunc(time.Second/2, func() { done(text) })
}

// A slow source delays no other query, and each answer matches its client's query.
func TestAsyncSources(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		srv := serveInMemory(t, n, Config{
			Routes:    map[string]Source{"cluster.local": webZone(t), ".": &slowSource{records: 100}},
			Recursion: hostPrefix(n.Host("friend")),
		})
		from := time.Now()

		var wg sync.WaitGroup
		for i := range 100 {
			wg.Go(func() {
				name := fmt.Sprintf("WWW%d.Example.com.", i)
				if i%2 == 1 {
					name = fmt.Sprintf("w\\ w%d.Example.com.", i) // takes the slow path
				}

				q := questionA(name)
				if i%4 > 1 {
					q.SetEdns0(700, i%8 > 3)
				}

				m := askFrom(t, n, "friend", q)
				if m == nil || !m.Truncated || len(m.Answer) < 20 || m.Question[0].Name != name ||
					m.Answer[0].Header().Ttl != 7 ||
					!m.RecursionAvailable || m.Authoritative || (m.IsEdns0() != nil) != (i%4 > 1) ||
					m.IsEdns0() != nil && m.IsEdns0().Do() != (i%8 > 3) {
					t.Errorf("%s: %v", name, m)
				}
			})
		}

		time.Sleep(time.Millisecond)
		if w := srv.Stats().Waiting; w != 100 {
			t.Errorf("%d wait", w)
		}
		if m := askFrom(t, n, "friend", questionA(webName)); m == nil || len(m.Answer) != 1 {
			t.Errorf("meanwhile: %v", m)
		}

		wg.Wait()
		synctest.Wait() // A query counts as waiting until after its reply is sent.
		if took := time.Since(from); took > 600*time.Millisecond || srv.Stats().Waiting != 0 {
			t.Errorf("took %v, %d wait", took, srv.Stats().Waiting)
		}

		m := askFrom(t, n, "friend", questionA("broken.example.com."))
		if m == nil || m.Rcode != mdns.RcodeServerFailure {
			t.Errorf("no answer to be had: %v", m)
		}

		for _, name := range []string{"www.example.com.", "w w.example.com."} {
			if m := askFrom(t, n, "stranger", questionA(name)); m == nil || m.Rcode != mdns.RcodeRefused {
				t.Errorf("a stranger: %v", m)
			}
		}

		go askFrom(t, n, "friend", questionA("late.example.com."))
		time.Sleep(time.Millisecond)
		srv.Close()
		time.Sleep(2 * time.Second) // the answer arrives too late and is discarded
	})
}

func TestAsyncSourcesOverTCP(t *testing.T) {
	leak.Check(t)
	asked := make(chan question, 3)

	srv, err := Open(Config{
		Routes:    map[string]Source{".": &slowSource{records: 200, asked: asked}},
		Recursion: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Close()

	q := questionA("www.example.com.").SetEdns0(1232, true)
	q.CheckingDisabled = true
	if m := exchange(t, srv, "tcp", q); len(m.Answer) != 200 || m.Truncated || !m.CheckingDisabled {
		t.Errorf("%v", m)
	}

	got := <-asked
	if string(got.name) != "\x03www\x07example\x03com\x00" || got.qtype != mdns.TypeA || !got.do || !got.cd {
		t.Errorf("asked %+v", got)
	}

	if m := exchange(t, srv, "udp", q); !m.Truncated || len(m.Answer) < 70 {
		t.Errorf("over UDP: %v", m)
	}
}
