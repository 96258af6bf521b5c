package doctor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/internal/cgroupfs"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"github.com/clusterparts/clusterparts/internal/statfs"
)

// programPatience is how long a program may take to answer. Only one that hangs needs so long.
const programPatience = time.Minute

func gatherFacts(ctx context.Context, n *node) (*facts, error) {
	links, err := listLinks()
	if err != nil {
		return nil, fmt.Errorf("listing the machine's interfaces: %w", err)
	}

	f := &facts{links: links, kernel: nft.RunningKernel(), defaultSource: findDefaultSource()}
	f.servers = make([]server, len(n.Node.Join))

	var probes sync.WaitGroup
	for i, name := range n.Node.Join {
		probes.Go(func() { f.servers[i] = probeServer(ctx, name, n, &facts{links: links}) })
	}

	if n.hasPodNetwork() {
		f.nftablesErr = nft.Available("")
		f.routes, f.routesErr = podnet.ListForeignRoutes("")
	}

	f.readSysctls()
	f.listeners, f.listenersErr = listListeners(n.Node.Dir, f.hasPodNetworkLinks())
	f.tables, f.firewallErrs = readFirewalls(ctx)
	f.cgroups = readCgroups()
	f.programs = tryPrograms(ctx, n)
	f.fileSystem, f.dirErr = describeFileSystem(n.Node.Dir)
	f.limitsErr = tryDiskLimits(n.Node.Dir)

	root := os.DirFS("/")
	f.zfsVersion = readIfPresent(root, "sys/module/zfs/version")
	f.resolvesLocally = f.hasOwnResolver(readIfPresent(root, "etc/resolv.conf"))
	f.upkeep = readUpkeep(ctx, root, n.Node.Dir, links)
	probes.Wait()

	// A server's Join may name the server itself.
	f.servers = slices.DeleteFunc(f.servers, func(s server) bool {
		_, isOwn := f.findLink(s.addr.Addr())
		return isOwn && !n.Worker && slices.ContainsFunc(n.ports, func(p port) bool {
			return p.number == s.addr.Port()
		})
	})

	return f, nil
}

func listLinks() (links []link, err error) {
	c, err := rtnetlink.Dial("")
	if err != nil {
		return nil, err
	}
	defer c.Close()

	// A listing that a change has interrupted lacks at most the interfaces that come and go.
	all, _, err := c.Links()
	if err != nil {
		return nil, err
	}

	addrs, _, err := c.Addrs(rtnetlink.AnyFamily)
	if err != nil {
		return nil, err
	}

	for _, l := range all {
		found := link{name: l.Name, index: l.Index, mtu: int(l.MTU), leadsOut: podnet.LeadsOut(l, all)}
		for _, a := range addrs {
			if a.Link == l.Index {
				found.addrs = append(found.addrs, netip.PrefixFrom(a.Local, a.Prefix.Bits()))
			}
		}
		links = append(links, found)
	}

	return links, nil
}

func (f *facts) hasPodNetworkLinks() bool {
	return slices.ContainsFunc(f.links, func(l link) bool { return strings.HasPrefix(l.name, nodeLinkPrefix+"-") })
}

func (f *facts) hasOwnResolver(resolvConf string) bool {
	for line := range strings.Lines(resolvConf) {
		words := strings.Fields(line)
		if len(words) < 2 || words[0] != "nameserver" {
			continue
		}

		addr, _ := netip.ParseAddr(words[1]) // the resolver skips a bad address too
		if _, isOwn := f.findLink(addr); isOwn || addr.IsLoopback() {
			return true
		}
	}

	return false
}

// findDefaultSource asks for the route to addresses that are reserved for documentation. No packet is sent.
func findDefaultSource() netip.Addr {
	for _, far := range []string{"198.51.100.1:9", "[2001:db8::1]:9"} {
		if source, _, err := lookUpRoute(netip.MustParseAddrPort(far)); err == nil {
			return source
		}
	}
	return netip.Addr{}
}

func (f *facts) readSysctls() {
	paths := []string{
		conntrackCount, conntrackMax, ipv6Disabled, forwardingSysctl(false, "all"), forwardingSysctl(true, "all"),
	}
	for _, l := range f.links {
		paths = append(paths, forwardingSysctl(false, l.name))
	}

	f.sysctls = map[string]string{}
	for _, path := range paths {
		text, _ := os.ReadFile("/proc/sys/" + path) // some come with a module
		f.sysctls[path] = strings.TrimSpace(string(text))
	}

	f.sysctlsReadOnly = isReadOnly("/proc/sys/net")
}

func isReadOnly(path string) bool {
	system, err := statfs.OfPath(path)
	return err == nil && system.IsReadOnly
}

func readCgroups() (c cgroupFacts) {
	const root cgroupfs.Dir = cgroupfs.Root
	c.isUnified = root.IsV2()
	c.isMounted, c.isReadOnly = c.isUnified, c.isUnified && isReadOnly(string(root))

	known, _ := os.ReadFile("/proc/cgroups") // a line for each controller ends in whether it is enabled
	for _, name := range []string{"cpu", "memory", "pids"} {
		if !c.isUnified && root.Child(name).Has("tasks") {
			c.isMounted, c.isReadOnly = true, c.isReadOnly || isReadOnly(string(root.Child(name)))
		} else if !slices.Contains(root.Words("cgroup.controllers"), name) {
			c.missing = append(c.missing, name)
		}

		for line := range strings.Lines(string(known)) {
			if strings.HasPrefix(line, name+"\t") && strings.HasSuffix(line, "\t0\n") {
				c.disabled = append(c.disabled, name)
			}
		}
	}

	return c
}

func tryPrograms(ctx context.Context, n *node) map[string]error {
	programs := map[string]error{}
	for _, name := range append(slices.Collect(maps.Keys(installers)), "chronyc", "timedatectl") {
		_, programs[name] = exec.LookPath(name)
	}

	// Without systemd, timedatectl may be installed all the same.
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		programs["timedatectl"] = err
	}

	if n.Containers {
		for _, name := range slices.AppendSeq(slices.Clone(n.runtimes()), maps.Values(n.RuntimeClasses)) {
			question := "--version"
			if filepath.Base(name) == "crun" { // it would make its directory in /run
				question = "--help"
			}
			_, programs[name] = runProgram(ctx, name, question)
		}
	}

	return programs
}

// runProgram returns the program's output. The error has the first line of the program's complaint.
func runProgram(ctx context.Context, name string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, programPatience)
	defer cancel()

	cmd := exec.CommandContext(ctx, name, args...)
	cmd.WaitDelay = time.Second

	output, err := cmd.Output()
	if exit, hasEnded := errors.AsType[*exec.ExitError](err); hasEnded {
		complaint, _, _ := bytes.Cut(exit.Stderr, []byte("\n"))
		return nil, fmt.Errorf("%s: %w: %.200s", filepath.Base(name), err, complaint)
	}

	return output, err
}
