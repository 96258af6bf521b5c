package forward

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

const (
	resolvConfInterval = 2 * time.Second // between reads of the file
	maxResolvConf      = 1 << 20         // bytes
)

// resolvConf reads Config.ResolvConf.
type resolvConf struct {
	cfg     *Config
	text    string      // of the last successful read, whose skipped lines were logged
	options stubOptions // in text
}

// stubOptions are the options of resolv.conf that say how the host asks its name servers.
type stubOptions struct {
	timeout time.Duration // for one server
	rotate  bool          // each query begins with the next server
	useTCP  bool          // use-vc
}

var defaultStubOptions = stubOptions{timeout: 5 * time.Second}

// parseStubOptions reads the options as glibc does: the last of a name counts, and unknown ones are ignored.
func parseStubOptions(text string) stubOptions {
	options := defaultStubOptions
	for line := range strings.Lines(text) {
		words := splitLine(line)
		if len(words) == 0 || words[0] != "options" {
			continue
		}

		for _, word := range words[1:] {
			switch name, value, _ := strings.Cut(word, ":"); name {
			case "timeout":
				seconds, _ := strconv.Atoi(value) // glibc reads nonsense as 0 too
				options.timeout = time.Duration(min(max(seconds, 1), 30)) * time.Second
			case "rotate":
				options.rotate = true
			case "use-vc":
				options.useTCP = true
			}
		}
	}

	return options
}

// splitLine returns the words of a line that precede its comment.
func splitLine(line string) []string {
	if comment := strings.IndexAny(line, "#;"); comment >= 0 {
		line = line[:comment]
	}
	return strings.Fields(line)
}

// readUpstreams returns Config.Upstreams and the name servers of the file, if there is one.
func (r *resolvConf) readUpstreams() ([]netip.AddrPort, error) {
	path := r.cfg.ResolvConf
	if path == "" {
		return r.cfg.Upstreams, nil
	}

	text, err := readResolvConf(path)
	if err != nil {
		return nil, resolvConfError(err.Error())
	}

	port := uint16(53)
	if r.cfg.TLS != nil {
		port = 853
	}

	addrs, skipped := appendNameServers(slices.Clone(r.cfg.Upstreams), text, port)
	if len(addrs) == 0 {
		return nil, resolvConfError(strings.Join(append([]string{path + " has no usable nameserver line"},
			skipped[:min(len(skipped), 3)]...), "; "))
	}
	if text != r.text {
		for _, why := range skipped {
			r.cfg.Logger.Warn("dns: line of resolv.conf skipped", "file", path, "error", why)
		}
	}

	r.text, r.options = text, parseStubOptions(text)
	return addrs, nil
}

func resolvConfError(reason string) error {
	return &clusterparts.FieldError{Object: "dns.ForwardConfig", Path: "ResolvConf", Reason: reason}
}

func readResolvConf(path string) (string, error) {
	if info, err := os.Stat(path); err == nil && (!info.Mode().IsRegular() || info.Size() > maxResolvConf) {
		// A pipe would block Close.
		return "", fmt.Errorf("%s is not a regular file of up to %d bytes", path, maxResolvConf)
	}

	data, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}

	text, err := manifest.DecodeText(data)
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}

	return string(text), nil
}

// stubKeywords begin the lines of resolv.conf that name no server.
var stubKeywords = []string{"search", "domain", "options", "sortlist", "lookup", "family"}

// appendNameServers appends the servers in text that addrs lacks, and says which lines it cannot use. The host works
// with the file as it is, so one bad line does not discredit the others.
func appendNameServers(addrs []netip.AddrPort, text string, port uint16) (all []netip.AddrPort, skipped []string) {
	for i, line := range strings.Split(text, "\n") {
		words := splitLine(line)
		if len(words) == 0 || slices.Contains(stubKeywords, words[0]) {
			continue
		}

		if words[0] != "nameserver" || len(words) == 1 {
			skipped = append(skipped, fmt.Sprintf("line %d: %.60q is not of the form \"nameserver ADDRESS\"",
				i+1, strings.Join(words, " ")))
			continue
		}

		switch addr, ok := parseNameServer(words[1], port); {
		case !ok:
			skipped = append(skipped, fmt.Sprintf("line %d: %q is not a unicast address", i+1, words[1]))
		case slices.Contains(addrs, addr):
		case len(addrs) == maxUpstreams:
			skipped = append(skipped, fmt.Sprintf("line %d: more than %d upstreams", i+1, maxUpstreams))
		default:
			addrs = append(addrs, addr)
		}

		if len(words) > 2 {
			skipped = append(skipped, fmt.Sprintf("line %d: only the first address of a line counts", i+1))
		}
	}

	return addrs, skipped
}

// parseNameServer parses an address with an optional port. The unspecified address means this host.
func parseNameServer(word string, port uint16) (netip.AddrPort, bool) {
	a, _ := netip.ParseAddr(word)
	if withPort, err := netip.ParseAddrPort(word); err == nil {
		a, port = withPort.Addr(), withPort.Port()
	}

	a = a.Unmap()
	switch a {
	case netip.IPv4Unspecified():
		a = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	case netip.IPv6Unspecified():
		a = netip.IPv6Loopback()
	}

	return netip.AddrPortFrom(a, port), a.IsValid() && !a.IsMulticast() && port != 0
}

// followResolvConf keeps the upstreams in step with the file until Close.
func (f *Forwarder) followResolvConf(file *resolvConf) {
	for sleepUnlessDone(f.ctx, resolvConfInterval) {
		addrs, err := file.readUpstreams()
		f.mu.Lock()
		known := f.stats.ResolvConfFailed
		f.stats.ResolvConfFailed = err != nil
		f.options = file.options
		f.mu.Unlock()

		switch {
		case err != nil && !known:
			f.cfg.Logger.Warn("dns: keeping the previous upstreams", "error", err)
		case err == nil && f.setUpstreams(addrs):
			f.cfg.Logger.Info("dns: upstreams changed", "upstreams", addrs)
		}
	}
}
