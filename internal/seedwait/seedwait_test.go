package seedwait

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestAwaitedAddrs(t *testing.T) {
	for name, x := range map[string]struct{ listening, answering, silent, want string }{
		"localhost":           {"127.0.0.1:1", "127.0.0.1:2", "[::1]:2", ""},
		"localhost, down":     {"127.0.0.1:1", "", "127.0.0.1:2 [::1]:2", "127.0.0.1:2 [::1]:2"},
		"the machine's name":  {"10.0.0.1:1", "", "127.0.1.1:1", ""},
		"another on loopback": {"127.0.0.1:1", "", "127.0.0.2:1", "127.0.0.2:1"},
		"two families":        {"[fd00::1]:1", "[fd00::1]:1 [fd00::2]:1", "10.0.0.1:1 10.0.0.2:1", ""},
		"a survivor starts":   {"10.0.0.1:1", "10.0.0.1:1", "10.0.0.2:1", "10.0.0.2:1"},
		"not resolved":        {"10.0.0.1:1", "", "peers:1", "peers:1"},
	} {
		hasAnswered := func(addr string) bool { return slices.Contains(strings.Fields(x.answering), addr) }
		addrs := strings.Fields(x.answering + " " + x.silent)

		got := Silent(addrs, netip.MustParseAddrPort(x.listening), hasAnswered)
		slices.Sort(got)
		if strings.Join(got, " ") != x.want {
			t.Errorf("%s: got %q, want %q", name, got, x.want)
		}
	}
}
