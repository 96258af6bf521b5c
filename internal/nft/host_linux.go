package nft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// readHostFacts reads as much as it can of the network namespace, which is that of c.
func (c *Conn) readHostFacts(ctx context.Context, netns *os.File, needs *HostNeeds) *hostFacts {
	h := &hostFacts{release: kernelRelease()}
	var err error
	h.drops, err = c.findDroppingChains(ctx, Forward, needs.Marks)
	if err == nil && needs.Input != "" {
		h.inputDrops, err = c.findDroppingChains(ctx, Input, needs.Marks)
	}
	if err == nil {
		h.blockedEndpoints, err = c.findBlockedEndpoints(ctx, netns, needs.Endpoints)
	}

	h.unread = errors.Join(err, runInNetNS(netns, h.readSettings))
	return h
}

func readBridgeSysctls(netns *os.File) (s BridgeSysctls, _ error) {
	err := runInNetNS(netns, func() error {
		for name, isOn := range map[string]*bool{
			bridgeFilterSysctls[0]: &s.Families[0],
			bridgeFilterSysctls[1]: &s.Families[1],
			TaggedFramesSysctl:     &s.Tagged,
		} {
			text, err := os.ReadFile(sysctlPath(name))
			if err != nil {
				return err
			}
			*isOn = strings.TrimSpace(string(text)) != "0"
		}

		s.Loaded = true
		return nil
	})
	if errors.Is(err, os.ErrNotExist) { // the sysctls come with the module
		return BridgeSysctls{}, nil
	}

	return s, err
}

func openFlowCount(netns *os.File) (file *os.File, _ error) {
	err := runInNetNS(netns, func() (err error) {
		file, err = os.Open(sysctlPath("net.netfilter.nf_conntrack_count"))
		return err
	})
	return file, err
}

// readFirstFlows returns the first hundred or so lines of the kernel's list of flows.
func readFirstFlows(netns *os.File) (text []byte, _ error) {
	err := runInNetNS(netns, func() error {
		file, err := os.Open("/proc/thread-self/net/nf_conntrack")
		if err != nil {
			return err
		}
		defer file.Close()

		text, err = io.ReadAll(io.LimitReader(file, 24<<10))
		return err
	})
	return text, err
}

func kernelRelease() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // fails only for a bad pointer
	return unix.ByteSliceToString(u.Release[:])
}

// readSettings reads the sysctls and bridges of the calling thread's network namespace.
func (h *hostFacts) readSettings() error {
	var errs []error
	sysctl := func(name string) int { // -1 if unknown
		text, err := os.ReadFile("/proc/sys/" + strings.ReplaceAll(name, ".", "/"))
		if n, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
			return n
		}
		if !errors.Is(err, os.ErrNotExist) || name == forwardingSysctls[0] { // the others come with modules
			errs = append(errs, err)
		}
		return -1
	}

	h.conntrackCount, h.conntrackMax = sysctl("net.netfilter.nf_conntrack_count"), sysctl(conntrackMaxSysctl)
	var err error

	h.bridges, err = readBridges()
	if err != nil {
		errs = append(errs, fmt.Errorf("listing bridges: %w", err))
	}

	for i := range IPFamilies {
		h.forwardingOff[i] = sysctl(forwardingSysctls[i]) == 0
		all := sysctl(bridgeFilterSysctls[i])
		for j := range h.bridges { // a bridge's own option needs the module too
			h.bridges[j].filtered[i] = all > 0 || all == 0 && h.bridges[j].filtered[i]
		}
	}

	return errors.Join(errs...)
}

// runInNetNS runs f on a thread in a network namespace. That needs CAP_SYS_ADMIN only if it is not the process's own.
func runInNetNS(netns *os.File, f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		restored, err := visitNetNS(netns, f)
		if restored { // otherwise the thread ends with the goroutine
			runtime.UnlockOSThread()
		}
		done <- err
	}()

	return <-done
}

func visitNetNS(netns *os.File, f func() error) (restored bool, err error) {
	own, err := os.Open(threadNetNS)
	if err != nil {
		return true, fmt.Errorf("opening the thread's own network namespace: %w", err)
	}
	defer own.Close()

	from, fromErr := own.Stat()
	to, toErr := netns.Stat()
	if fromErr == nil && toErr == nil && os.SameFile(from, to) {
		return true, f()
	}

	if err := unix.Setns(int(netns.Fd()), unix.CLONE_NEWNET); err != nil {
		return true, fmt.Errorf("entering the network namespace: %w", err)
	}

	err = f()
	return unix.Setns(int(own.Fd()), unix.CLONE_NEWNET) == nil, err
}

// tableFamily is a family of tables that see IP packets.
type tableFamily struct {
	name   string
	number byte
	sees   [2]bool
}

var tableFamilies = [...]tableFamily{
	{"ip", unix.NFPROTO_IPV4, [2]bool{true, false}},
	{"ip6", unix.NFPROTO_IPV6, [2]bool{false, true}},
	{"inet", unix.NFPROTO_INET, [2]bool{true, true}},
}

// findDroppingChains leaves out those that lead to a rule with one of the marks.
func (c *Conn) findDroppingChains(ctx context.Context, hook Hook, marks []string) (found []droppingChain, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, f := range tableFamilies {
		chains, err := dumpUntilStable(ctx, false, slices.Equal, func() ([]baseChain, bool, error) {
			return c.listBaseChains(f, hook)
		})

		if err != nil {
			return found, err
		}

		for _, ch := range chains {
			drops, err := c.dropsUnmatched(f, ch)
			if drops && err == nil && len(marks) > 0 {
				drops, err = c.lacksMarks(f, ch, marks)
			}
			if err != nil {
				return found, err
			}
			if drops {
				found = append(found, droppingChain{f.name + " " + ch.table + " " + ch.name, f.sees})
			}
		}
	}

	return found, nil
}

// lacksMarks searches a chain, and those that its rules jump to.
func (c *Conn) lacksMarks(f tableFamily, base baseChain, marks []string) (bool, error) {
	marked, jumps := map[string]bool{}, map[string][]string{}
	_, err := c.requestFamilyDump(f.number, msgGetRule, appendString(nil, unix.NFTA_RULE_TABLE, base.table),
		func(b []byte) error {
			chain, exprs := decodeString(findAttr(b, unix.NFTA_RULE_CHAIN)), findAttr(b, unix.NFTA_RULE_EXPRESSIONS)
			marked[chain] = marked[chain] || slices.ContainsFunc(marks, func(mark string) bool {
				return strings.Contains(string(exprs), mark)
			})

			return eachAttr(exprs, func(_ uint16, e []byte) {
				if decodeString(findAttr(e, unix.NFTA_EXPR_NAME)) == "immediate" {
					to := findAttr(e, unix.NFTA_EXPR_DATA, unix.NFTA_IMMEDIATE_DATA, unix.NFTA_DATA_VERDICT,
						unix.NFTA_VERDICT_CHAIN)
					jumps[chain] = append(jumps[chain], decodeString(to))
				}
			})
		})

	for todo := []string{base.name}; len(todo) > 0; todo = todo[1:] {
		if marked[todo[0]] {
			return false, err
		}
		todo = append(todo, jumps[todo[0]]...)
		delete(jumps, todo[0])
	}

	return true, err
}

// baseChain is a base chain in a table that is not dormant.
type baseChain struct {
	table, name string
	policyDrops bool
}

func (c *Conn) listBaseChains(f tableFamily, hook Hook) (chains []baseChain, interrupted bool, err error) {
	dormant := map[string]bool{}
	if _, err := c.requestFamilyDump(f.number, subsysNFTables|unix.NFT_MSG_GETTABLE, nil, func(b []byte) error {
		dormant[decodeString(findAttr(b, unix.NFTA_TABLE_NAME))] = decodeU32(findAttr(b, unix.NFTA_TABLE_FLAGS))&
			unix.NFT_TABLE_F_DORMANT != 0
		return nil
	}); err != nil {
		return nil, false, err
	}

	interrupted, err = c.requestFamilyDump(f.number, msgGetChain, nil, func(b []byte) error {
		table, ch, err := decodeChain(b)
		own := f.number == unix.NFPROTO_INET && table == c.cfg.Table
		if ch.isBase() && ch.Hook == hook && !dormant[table] && !own {
			chains = append(chains, baseChain{table, ch.Name, ch.DropByDefault})
		}
		return err
	})

	return chains, interrupted, err
}

// dropsUnmatched reports whether a chain drops the packets that match none of its conditions: by its policy, as
// Docker's does, or by a last rule, as firewalld's does. Chains that this package wrote do not count: they drop what
// their user asked for.
func (c *Conn) dropsUnmatched(f tableFamily, ch baseChain) (bool, error) {
	drops, decided := ch.policyDrops, false
	request := appendString(appendString(nil, unix.NFTA_RULE_TABLE, ch.table), unix.NFTA_RULE_CHAIN, ch.name)
	_, err := c.requestFamilyDump(f.number, msgGetRule, request, func(b []byte) error {
		r, err := decodeRule(b)
		if r.gen >= 0 {
			drops, decided = false, true
		}
		if dropsAll, final := unconditionalVerdict(findAttr(b, unix.NFTA_RULE_EXPRESSIONS)); final && !decided {
			drops, decided = dropsAll, true
		}
		return err
	})

	return drops, err
}

// unconditionalVerdict reports whether a rule's expressions accept or drop every packet, and which.
func unconditionalVerdict(exprs []byte) (drops, final bool) {
	conditional := false
	err := eachAttr(exprs, func(_ uint16, e []byte) {
		data := findAttr(e, unix.NFTA_EXPR_DATA)
		switch decodeString(findAttr(e, unix.NFTA_EXPR_NAME)) {
		case "counter", "log":
		case "reject":
			drops, final = true, true
		case "target": // of iptables-nft
			drops = decodeString(findAttr(data, unix.NFTA_TARGET_NAME)) == "REJECT"
			final = drops
		case "immediate":
			code := findAttr(data, unix.NFTA_IMMEDIATE_DATA, unix.NFTA_DATA_VERDICT, unix.NFTA_VERDICT_CODE)
			drops, final = decodeU32(code) == codeDrop, code != nil && decodeU32(code) <= codeAccept
		default:
			conditional = true
		}
	})

	return drops, final && !conditional && err == nil
}
