package nstest

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/internal/testing/need"
)

// Ruleset returns the output of "nft list ruleset" on the host. It fails the test if nft cannot list the rules or
// cannot load its own listing again, with and without a flush. If nft is not installed it skips the test, or fails it
// in CI.
func (h *Host) Ruleset() string {
	h.net.t.Helper()
	need.Programs(h.net.t, "nft")

	saved := h.runNft("", "list", "ruleset")
	if intervalLookup.MatchString(saved) && h.hasL4ProtoBug() {
		h.net.t.Log("this nft and kernel cannot load meta l4proto in the key of an interval set: using ct protocol, as docs/parts/nftables.md says")
		saved = intervalLookup.ReplaceAllStringFunc(saved, func(rule string) string {
			return strings.ReplaceAll(rule, "meta l4proto .", "ct protocol .")
		})
	}

	for _, before := range []string{"", "flush ruleset\n"} {
		h.runNft(before+saved, "-c", "-f", "-")
	}

	return saved
}

// Nft lets nft load a script.
func (h *Host) Nft(script string) {
	h.net.t.Helper()
	h.runNft(script, "-f", "-")
}

func (h *Host) runNft(input string, args ...string) string {
	h.net.t.Helper()
	var out, errs strings.Builder
	var failed error
	h.must(h.Do(func() error {
		c := exec.Command("nft", args...)
		c.Stdin, c.Stdout, c.Stderr = strings.NewReader(input), &out, &errs
		failed = c.Run()
		return nil
	}))

	if failed != nil && strings.Contains(errs.String(), "Message too long") && !isHostRoot() {
		h.net.t.Skip("nft sends a ruleset in one piece, for which an ordinary user's socket has no room; root runs this test too")
	}
	if failed != nil {
		h.net.t.Errorf("nft %s: %v\n%s", strings.Join(args, " "), failed, &errs)
	}

	return out.String()
}

// isHostRoot says whether this is the machine's root, and not an ordinary user's in a namespace.
func isHostRoot() bool {
	b, err := os.ReadFile("/proc/self/uid_map")
	return err == nil && strings.Contains(string(b), "4294967295")
}

// intervalLookup matches the lines of a listing that look up our interval sets with a protocol in their key. It is the
// pattern of the sed command in docs/parts/nftables.md.
var intervalLookup = regexp.MustCompile(`.*(@ranges|@buckets|@forward|map @ports).*`)

var l4ProtoBug struct {
	once    sync.Once
	present bool
}

// hasL4ProtoBug reports whether nft fails to load even a hand-written lookup of meta l4proto in an interval set. nft
// 1.0.6 emits a two-byte swap for the one-byte field, which recent kernels reject.
func (h *Host) hasL4ProtoBug() bool {
	const probe = `table inet probe {
	set s { type inet_proto . inet_service; flags interval; }
	chain c { meta l4proto . th dport @s accept; }
}
`

	l4ProtoBug.once.Do(func() {
		l4ProtoBug.present = h.Do(func() error {
			c := exec.Command("nft", "-c", "-f", "-")
			c.Stdin = strings.NewReader(probe)
			return c.Run()
		}) != nil
	})

	return l4ProtoBug.present
}
