package orchestrator

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/doctor"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// runningNode is what a node knows and its settings do not say.
type runningNode struct {
	Servers  []string       `json:"servers"` // the others; none on a worker, whose directory names them
	Pods     []netip.Prefix `json:"pods"`
	Services []netip.Prefix `json:"services"`
	VXLAN    state.VXLAN    `json:"vxlan"`
	MTU      int            `json:"mtu"`
	Tunnel   bool           `json:"tunnel"` // the node has WireGuard

	Findings []doctor.Finding `json:"findings"`
	// MayRestart means that a restart of the node takes no other server's majority.
	MayRestart bool `json:"mayRestart"`

	isRunning bool
}

func describeRunningNode(ctx context.Context, call *Call, n *Node) error {
	network := n.Config().PodNetwork
	running := runningNode{Pods: network.Pods, Services: network.Services, VXLAN: network.VXLAN, MTU: network.MTU}
	running.Tunnel = slices.ContainsFunc(n.Config().Addons, func(a cluster.Addon) bool { return a.Name == "wireguard" })

	if !n.IsWorker() {
		for _, peer := range n.Store.Peers() {
			if peer.Name != n.Name() && peer.Addr.IsValid() {
				running.Servers = append(running.Servers, peer.Addr.String())
			}
		}
	}

	report := n.gatherOwnStatus(ctx)
	running.MayRestart = len(running.Servers) == 0 || report.FailureTolerance > 0
	running.Findings = n.compareWithOthers(ctx)
	running.Findings = append(running.Findings, running.repeatProblems(report)...)

	return json.NewEncoder(call.Stdout).Encode(running)
}

// gatherOwnStatus has the node's conditions from both sources, and so most of them twice. The row may lag behind the
// node, and only the row has the conditions that a server or the program has set.
func (n *Node) gatherOwnStatus(ctx context.Context) *statusReport {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	report := n.gatherStatus(ctx)
	report.addConditions(n.Name(), report.stats.TroubleReasons)

	if report.failure == nil {
		row, _ := n.Share.Nodes.Get(ctx, n.Name(), raftstore.Local()) // a node that is ready has its row
		report.addConditions(n.Name(), row.Value.Status.Conditions)
		report.addConditions(n.Name(), row.Value.Status.Warnings)
	}

	return report
}

// repeatProblems goes by the report alone, so that "doctor" misses nothing that "status" comes to know.
func (r *runningNode) repeatProblems(report *statusReport) (findings []doctor.Finding) {
	var others []string
	isRepeated := map[string]bool{}

	for _, problem := range report.Problems {
		switch {
		case problem.Node != "" && problem.Node != report.Node:
			others = append(others, problem.Node)
		case problem.Code != codeTooFewServers && !isRepeated[problem.Code]:
			isRepeated[problem.Code] = true
			finding := newFinding("node", doctor.Problem, "%s reports %s: %s.",
				report.Node, problem.Code, strings.TrimSuffix(problem.Message, "."))
			finding.Advice = r.adviseOn(problem.Code)
			findings = append(findings, finding)
		}
	}

	if len(findings) == 0 {
		findings = append(findings, newFinding("node", doctor.OK, "%s is ready, and has no warning.", report.Node))
	}

	if len(others) > 0 {
		slices.Sort(others)
		findings = append(findings, newFinding("node", doctor.Warning,
			`"status" reports a problem of %s. Run "doctor" there.`, formatNodeNames(slices.Compact(others))))
	}

	return findings
}

// adviseOn returns "" for a problem whose message says what to do.
func (r *runningNode) adviseOn(code string) string {
	switch code {
	case state.PodsUnreachable:
		return `Mend any problem above first, and run "doctor" on those nodes too. ` +
			"If no finding names the cause, it lies between the machines. " + r.describePathOfPods()
	case state.HostMisconfigured:
		return "If no other finding names the cause, see docs/parts/nftables.md. " +
			"After a cure, the warning may stay for a minute."
	case state.TwinCluster:
		return "Follow cluster/orchestrator/docs/runbooks.md#resolve-a-split-brain before any other advice."
	case state.DiskFailure:
		return "See cluster/orchestrator/docs/runbooks.md#a-disk-has-failed."
	case state.DiskPressure:
		return "Make room on that disk, or follow " +
			"cluster/orchestrator/docs/runbooks.md#move-the-nodes-directory-to-another-disk."
	case codeBackupsFail:
		return "Check the disk of backups.dir, and backups.command if it is set. The server tries again each minute. " +
			"See cluster/orchestrator/docs/runbooks.md#back-up."
	}

	return ""
}

func (r *runningNode) describePathOfPods() string {
	switch {
	case r.Tunnel:
		return "Open the UDP port of WireGuard there. A server behind NAT needs network.wireguard.endpoint, and " +
			"workers with the same network.wireguard.site must reach each other."
	case r.VXLAN.Mode == state.VXLANAlways:
		return "Open the UDP port of VXLAN there. Behind NAT, only WireGuard works."
	}

	return "If that network drops the addresses of pods, as clouds do, open the UDP port of VXLAN, and set " +
		"network.vxlan to Always on all servers. Behind NAT, only WireGuard works."
}

// askRunningNode turns a failure into a finding: a node that hangs must not keep its machine from being checked.
func askRunningNode(ctx context.Context, call *Call) (running runningNode) {
	ctx, cancel := context.WithTimeout(ctx, 2*statusTimeout)
	defer cancel()

	var answer bytes.Buffer
	err := call.AskNode(ctx, nil, &answer)
	if errors.Is(err, errNoNode) && !call.settings.isDirLocked() {
		return runningNode{Findings: []doctor.Finding{call.settings.examineStoppedNode()}}
	}

	if err == nil {
		err = json.Unmarshal(answer.Bytes(), &running)
	}

	if errors.Is(err, errNoNode) {
		err = errors.New("it has no control socket. Unless it is just starting or stopping, restart it")
	}

	if err != nil {
		running.Findings = []doctor.Finding{
			newFinding("node", doctor.Problem, "The node cannot be asked for its warnings: %v.", err),
		}
	}

	running.isRunning = true
	return running
}

// noteFailure keeps the error with which a node has ended, since only a start finds out what its cluster refuses.
func (p *program) noteFailure(s *settings, failure error) {
	if failure == nil || !s.hasCredentials() || findNodeProcess(s.Dir) != 0 {
		return
	}

	// If the disk takes no writes, the log still has the error.
	_ = os.Mkdir(s.path(controlDir), 0o700)
	_ = os.WriteFile(s.path(failureFile), []byte(p.rewordError(failure)), 0o600)
}

func (s *settings) examineStoppedNode() doctor.Finding {
	failure, _ := os.ReadFile(s.path(failureFile)) // missing after an orderly stop
	if len(failure) == 0 {
		return newFinding("node", doctor.Unchecked, "No node is running in %s.", s.Dir)
	}

	finding := newFinding("node", doctor.Problem, "No node is running in %s. Its last run has failed: %s",
		s.Dir, failure)
	finding.Advice = "Mend that, and start the node. This finding stays until the node has started."
	return finding
}

// isDirLocked looks for a process that has the lock's file open. Trying the lock could keep a node from starting.
func (s *settings) isDirLocked() bool {
	var locks []string
	for _, dir := range []string{storeDir, workerDir} {
		path, _ := filepath.Abs(filepath.Join(s.path(dir), "lock")) // the next call fails too
		if resolved, err := filepath.EvalSymlinks(path); err == nil {
			locks = append(locks, resolved)
		}
	}

	for _, pid := range procfs.PIDs() {
		for _, target := range procfs.OpenFiles(pid) {
			if slices.Contains(locks, target) {
				return true
			}
		}
	}

	return false
}
