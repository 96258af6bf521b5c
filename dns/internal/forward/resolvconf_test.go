package forward

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
)

const sampleResolvConf = `nameserver 192.0.2.1 # first
; nameserver 192.0.2.9
search corp.test
nameserver	fe80::1%eth0
nameserver ::ffff:192.0.2.1
nameserver 0.0.0.0:5353
nameserver dns.corp.test
namserver 192.0.2.3
nameserver
`

func TestParseResolvConf(t *testing.T) {
	for _, lineEnd := range []string{"\n", "\r\n", "\r", " \n"} {
		path := filepath.Join(t.TempDir(), "resolv.conf")
		if err := os.WriteFile(path, []byte("\ufeff"+strings.ReplaceAll(sampleResolvConf, "\n", lineEnd)),
			0o600); err != nil {
			t.Fatal(err)
		}

		text, err := readResolvConf(path)
		addrs, skipped := appendNameServers(nil, text, 53)

		got := fmt.Sprintf("%v %.6s", addrs, skipped)
		if err != nil || got != "[192.0.2.1:53 [fe80::1%eth0]:53 127.0.0.1:5353] [line 7 line 8 line 9]" {
			t.Errorf("%q: %s, %v", lineEnd, got, err)
		}
	}
}

// Whatever the file says, its servers are valid upstreams.
func FuzzResolvConf(f *testing.F) {
	f.Add(sampleResolvConf)
	f.Fuzz(func(t *testing.T, text string) {
		cfg := Config{ResolvConf: "unread"}
		cfg.Upstreams, _ = appendNameServers(nil, text, 53)
		if err := cfg.defaultAndValidate(); err != nil {
			t.Error(err)
		}
	})
}

// A query in flight moves to the new upstream, and the old one's sockets are closed.
func TestUpstreamReplacedInFlight(t *testing.T) {
	runTestbed(t, Config{}, []func(query){silent}, func(w *testbed) {
		r := w.ask(question("www.example.org.", mdns.TypeA))
		time.Sleep(2 * time.Second)
		w.f.setUpstreams([]netip.AddrPort{newFakeUpstream(w, w.net.Host("new"), ":53", answerWithAddr).addr})
		w.want(w.wait(r), mdns.RcodeSuccess, addr)
		time.Sleep(2 * time.Second)
		if n := len(w.f.sockets()); n != w.f.cfg.Sockets || r.took > 2100*time.Millisecond {
			w.Errorf("%d sockets; took %v", n, r.took)
		}
	})
}
