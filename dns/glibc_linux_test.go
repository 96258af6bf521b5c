package dns

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	mdns "github.com/miekg/dns"
)

// upstreamKinds are the ways in which the upstreams of TestForwarderResolvesWhatGlibcResolves behave.
var upstreamKinds = []string{
	"address", "slow address", "truncated", "NXDOMAIN", "slow NXDOMAIN", "NODATA", "SERVFAIL", "REFUSED", "NOTIMP",
	"referral", "empty", "closed port", "silent",
}

// replyAs returns the reply of an upstream of some kind, or nil. An address in the reply is the upstream's own.
func replyAs(kind string, own netip.Addr, q *mdns.Msg, overTCP bool) *mdns.Msg {
	kind, isSlow := strings.CutPrefix(kind, "slow ")
	if isSlow {
		time.Sleep(500 * time.Millisecond)
	}

	m := new(mdns.Msg).SetRcode(q, mdns.StringToRcode[kind])
	m.RecursionAvailable = kind != "referral" && kind != "empty"

	switch {
	case kind == "silent":
		return nil
	case kind == "truncated" && !overTCP:
		m.Truncated = true
	case kind == "address" || kind == "truncated":
		header := mdns.RR_Header{Name: q.Question[0].Name, Rrtype: typeA, Class: classIN, Ttl: 60}
		m.Answer = []mdns.RR{&mdns.A{Hdr: header, A: own.AsSlice()}}
	case kind == "referral":
		header := mdns.RR_Header{Name: ".", Rrtype: mdns.TypeNS, Class: classIN, Ttl: 60}
		m.Ns = []mdns.RR{&mdns.NS{Hdr: header, Ns: "root.test."}}
	}

	return m
}

// serveAs runs an upstream of some kind on port 53 of an address, until the test ends. It drops the queries for
// brokenDomain, unless that is empty.
func serveAs(t *testing.T, host *nstest.Host, kind, brokenDomain string, addr netip.Addr) {
	t.Helper()
	if kind == "closed port" {
		return
	}

	address := netip.AddrPortFrom(addr, 53).String()
	packets, err := host.ListenPacket(t.Context(), "udp", address)
	mustSucceed(t, err)
	listener, err := host.Listen(t.Context(), "tcp", address)
	mustSucceed(t, err)

	for _, srv := range []*mdns.Server{{PacketConn: packets}, {Listener: listener}} {
		started := make(chan struct{})
		srv.NotifyStartedFunc = func() { close(started) }
		srv.Handler = mdns.HandlerFunc(func(w mdns.ResponseWriter, q *mdns.Msg) {
			if brokenDomain != "" && mdns.IsSubDomain(brokenDomain, q.Question[0].Name) {
				return
			}
			if m := replyAs(kind, addr, q, srv.Listener != nil); m != nil {
				w.WriteMsg(m)
			}
		})

		go srv.ActivateAndServe()
		<-started
		t.Cleanup(func() { srv.Shutdown() })
	}
}

// askGlibc returns the address that glibc finds with a resolv.conf, or "".
func askGlibc(t *testing.T, host *nstest.Host, resolvConf string) string {
	const script = `mount --bind "$0" /etc/resolv.conf && exec getent -s dns ahostsv4 git.office.test.`
	var out []byte
	err := host.Do(func() (err error) {
		out, err = exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-c", script, resolvConf).Output()
		return err
	})

	const notFound = 2
	if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && (!ok || exit.ExitCode() != notFound) {
		t.Errorf("getent: %v", err)
	}

	addr, _, _ := strings.Cut(string(out), " ")
	return addr
}

// askForwarder asks f for n names below domain.test at the same time, and returns the address of each, or "".
func askForwarder(t *testing.T, f *Forwarder, domain string, n int) (addrs []string) {
	found := make(chan string, n)
	for i := range n {
		name := fmt.Appendf(nil, "\x01%d%c%s\x04test\x00", i, len(domain), domain)
		f.resolveAsync(nil, question{name: name, qtype: typeA}, func(reply []byte) {
			var m mdns.Msg
			if err := m.Unpack(reply); err != nil {
				t.Error(err)
			}
			found <- strings.Join(answerData(&m), " ")
		})
	}

	for range n {
		addrs = append(addrs, <-found)
	}
	return addrs
}

// A forwarder and glibc get the same resolv.conf with generated upstreams, and find the same address. Before that,
// the forwarder may be asked for a broken domain and go through a quiet period, of which glibc would remember nothing.
func TestForwarderResolvesWhatGlibcResolves(t *testing.T) {
	scale.Gate(t)
	need.Programs(t, "getent", "unshare", "mount")

	host := nstest.New(t).Host("node")
	host.Addr("lo", "192.0.2.1/32") // without an address, glibc asks for none

	var lookups sync.WaitGroup
	defer lookups.Wait()
	running := make(chan struct{}, 32)

	nextAddr := netip.MustParseAddr("127.1.0.0")
	for seed := range scale.Seeds(t, 400) {
		rng := rand.New(rand.NewPCG(seed, 0))
		options := []string{"", "timeout:3 attempts:1", "timeout:3 attempts:2", "timeout:3 rotate"}[rng.IntN(4)]
		text := "options " + options + "\n"

		var kinds []string
		for range 2 + rng.IntN(2) {
			choices := upstreamKinds
			if slices.Contains(kinds, "silent") { // a second one would only take time
				choices = choices[:len(choices)-1]
			}

			kind := choices[rng.IntN(len(choices))]
			kinds, nextAddr = append(kinds, kind), nextAddr.Next()
			brokenDomain := []string{"", "broken.test."}[rng.IntN(2)]
			serveAs(t, host, kind, brokenDomain, nextAddr)
			text += fmt.Sprintf("nameserver %s # drops %q\n", nextAddr, brokenDomain)
		}
		brokenNames, quietPeriod := rng.IntN(4), time.Duration(rng.IntN(3))*1500*time.Millisecond

		file := filepath.Join(t.TempDir(), "resolv.conf")
		mustSucceed(t, os.WriteFile(file, []byte(text), 0o644))

		running <- struct{}{}
		lookups.Go(func() {
			defer func() { <-running }()
			f, err := NewForwarder(ForwardConfig{ResolvConf: file, Network: host, CacheBytes: -1})
			if err != nil {
				t.Error(err)
				return
			}
			defer f.Close()

			askForwarder(t, f, "broken", brokenNames)
			time.Sleep(quietPeriod)
			got := askForwarder(t, f, "office", len(kinds))
			want := askGlibc(t, host, file)

			agrees := slices.Equal(got, slices.Repeat([]string{want}, len(got)))
			if strings.Contains(options, "rotate") { // glibc begins anywhere
				agrees = slices.Contains(got, want)
			}
			if !agrees {
				t.Errorf("seed %d, %q, after %d broken names and %v: the forwarder finds %q, and glibc %q:\n%s",
					seed, kinds, brokenNames, quietPeriod, got, want, text)
			}
		})
	}
}
