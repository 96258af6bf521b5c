package nft

import (
	"cmp"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const hostCheckEvery = 30 * time.Second

// hostWatch is the state of an Owner's checks of its host.
type hostWatch struct {
	needs   func() HostNeeds
	conn    *Conn
	netns   *os.File // later checks run on other threads
	openErr error    // of netns

	flowCount *os.File // nf_conntrack_count, which stays tied to the namespace; nil if it cannot be read

	mismatchesRanges bool

	checking sync.Mutex // held during a check, so that an older result never replaces a newer one

	mu       sync.Mutex
	problems []hostProblem
}

// WatchHost checks the host before it returns, and then every 30 s, or every OwnerConfig.VerifyEvery if that is
// shorter, until Close. It logs each problem when it appears and when it is gone. needs is called for each check,
// without the Owner's lock.
//
// Call it once, on the thread that called OpenOwner, before the Owner is shared.
func (o *Owner) WatchHost(needs func() HostNeeds) {
	w := &o.host
	w.needs, w.conn = needs, o.Conn.ConcurrentReader()

	w.netns, w.openErr = os.Open(cmp.Or(o.cfg.NetNS, threadNetNS))
	if w.openErr == nil {
		o.AddCloser(w.netns)
		if file, err := openFlowCount(w.netns); err == nil {
			w.flowCount = file
			o.AddCloser(file)
		}
	}

	w.mismatchesRanges = needs().Ranges && RunningKernel().OlderThan(rangesFixedIn) && mismatchesRanges(o.cfg.NetNS)
	o.CheckHost()

	o.calls.Go(func() {
		tick := time.NewTicker(o.HostCheckInterval())
		defer tick.Stop()

		for {
			select {
			case <-tick.C:
				o.CheckHost()
			case <-o.lifetime.Done():
				return
			}
		}
	})
}

// HostCheckInterval is the time between the checks of WatchHost.
func (o *Owner) HostCheckInterval() time.Duration {
	if o.cfg.VerifyEvery > 0 {
		return min(hostCheckEvery, o.cfg.VerifyEvery)
	}
	return hostCheckEvery
}

// BridgeSysctls are the settings of br_netfilter in a network namespace: which bridged packets pass the IP hooks.
type BridgeSysctls struct {
	Loaded   bool    // without the module, the options of a bridge have no effect either
	Families [2]bool // by IPFamily.Index
	Tagged   bool    // also in frames with a VLAN tag
}

// Missing returns the sysctls that must be set to 1 for a bridge to filter the wanted families. options are the
// bridge's own nf_call options.
func (s BridgeSysctls) Missing(wanted, options [2]bool) (names []string) {
	for i, name := range bridgeFilterSysctls {
		isFiltered := s.Families[i] || s.Loaded && options[i]
		if wanted[i] && !isFiltered {
			names = append(names, name)
		}
	}
	return names
}

// TaggedFramesSysctl is the name of BridgeSysctls.Tagged.
const TaggedFramesSysctl = "net.bridge.bridge-nf-filter-vlan-tagged"

// BridgeSysctls reads the settings of br_netfilter. WatchHost must have been called.
func (o *Owner) BridgeSysctls() (BridgeSysctls, error) {
	if o.host.openErr != nil {
		return BridgeSysctls{}, o.host.openErr
	}
	return readBridgeSysctls(o.host.netns)
}

// HasNoFlows reports whether the namespace's conntrack table is known to be empty. Listing even an empty table takes
// milliseconds, since the kernel walks the buckets of all namespaces. WatchHost must have been called.
func (o *Owner) HasNoFlows() bool {
	n, isKnown := o.CountFlows()
	return isKnown && n == 0
}

// CountFlows returns the size of the namespace's conntrack table. WatchHost must have been called.
func (o *Owner) CountFlows() (n int, isKnown bool) {
	w := &o.host
	if w.flowCount == nil {
		return 0, false
	}

	var text [16]byte
	size, _ := w.flowCount.ReadAt(text[:], 0) // the text is shorter, and a failure leaves no number
	n, err := strconv.Atoi(strings.TrimSpace(string(text[:size])))
	return n, err == nil
}

// RareFlowFamilies reports, by index, the IP families that a small sample of the conntrack table lacks. It reports none
// if the kernel gives no sample. WatchHost must have been called.
func (o *Owner) RareFlowFamilies() (isRare [len(IPFamilies)]bool) {
	if o.host.openErr != nil {
		return isRare
	}

	sample, err := readFirstFlows(o.host.netns) // they are in the order of a keyed hash
	for i, f := range IPFamilies {
		isRare[i] = err == nil && !strings.Contains(string(sample), "ipv"+f.Suffix+" ")
	}
	return isRare
}

const threadNetNS = "/proc/thread-self/ns/net"

// CheckHost repeats the check of WatchHost, for a user whose needs have changed. After Close it does nothing.
func (o *Owner) CheckHost() {
	ctx, end, err := o.BeginCall(o.lifetime)
	if err != nil {
		return
	}
	defer end()

	w := &o.host
	w.checking.Lock()
	defer w.checking.Unlock()

	needs, facts := w.needs(), &hostFacts{unread: w.openErr}
	if w.openErr == nil {
		facts = w.conn.readHostFacts(ctx, w.netns, &needs)
	}

	facts.mismatchesRanges = w.mismatchesRanges
	if ctx.Err() == nil {
		o.recordHostProblems(needs.findProblems(facts))
	}
}

func (o *Owner) recordHostProblems(found []hostProblem) {
	o.host.mu.Lock()
	before := o.host.problems
	o.host.problems = found
	o.host.mu.Unlock()

	for _, p := range found {
		if !slices.Contains(before, p) {
			o.Log.Warn("the host lacks what the rules need", "by", o.cfg.Component, "check", p.name, "problem", p.text)
		}
	}

	for _, p := range before {
		if !slices.Contains(found, p) {
			o.Log.Info("a problem of the host is gone", "by", o.cfg.Component, "check", p.name)
		}
	}
}

// HostWarnings returns the number of problems that the last check found, and a line "name: text" for each.
func (o *Owner) HostWarnings() (int, string) {
	o.host.mu.Lock()
	defer o.host.mu.Unlock()
	var lines []string
	for _, p := range o.host.problems {
		lines = append(lines, p.name+": "+p.text)
	}
	return len(lines), strings.Join(lines, "\n")
}
