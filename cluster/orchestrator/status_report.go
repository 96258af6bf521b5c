package orchestrator

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
)

// statusTimeout limits each question to the cluster.
const statusTimeout = 10 * time.Second

// The codes of problems, besides the names of node conditions. Scripts rely on them.
const (
	codeNoAnswer         = "NoAnswer"
	codeNotReady         = "NotReady"
	codeSupervisorTooOld = "SupervisorTooOld"
	codeNoMajority       = "NoMajority"
	codeTooFewServers    = "TooFewServers"
	codeNoServerMayFail  = "NoServerMayFail"
	codeUnhealthyVoter   = "UnhealthyVoter"
	codeNodeNotUp        = "NodeNotUp"
	codeDuplicateServer  = "DuplicateServer"
	codeStoreFull        = "StoreFull"
	codeBackupsFail      = "BackupsFail"
	codeImageUnavailable = "ImageUnavailable"
)

// The values of nodeReport.Vote.
const (
	voteHealthy   = "Healthy"
	voteUnhealthy = "Unhealthy"
	voteJoining   = "Joining"
	voteNone      = "None"
)

// statusReport is all that "status" finds out. Its JSON, which docs/monitoring.md describes, may only gain
// members.
type statusReport struct {
	Node             string          `json:"node"`
	Role             string          `json:"role"`
	Ready            bool            `json:"ready"`
	Leader           string          `json:"leader"`
	Voters           int             `json:"voters"`
	FailureTolerance int             `json:"failureTolerance"`
	Pods             int             `json:"pods"`
	LocalPods        int             `json:"localPods"`
	LastBackup       *time.Time      `json:"lastBackup"`
	Nodes            []nodeReport    `json:"nodes"`
	Problems         []statusProblem `json:"problems"`

	stats   cluster.Stats
	quorum  raftstore.Quorum
	remarks []string // the lines below the table
	failure error    // with which the command fails, also without -check
}

type nodeReport struct {
	Name     string          `json:"name"`
	Role     string          `json:"role"`
	State    state.NodeState `json:"state"`
	Address  netip.Addr      `json:"address"`
	Vote     string          `json:"vote,omitempty"`
	Cordoned bool            `json:"cordoned"`
	Draining bool            `json:"draining"`

	notes []string
}

type statusProblem struct {
	Code    string                  `json:"code"`
	Node    string                  `json:"node,omitempty"`
	Causes  []raftstore.QuorumCause `json:"causes,omitempty"`
	Message string                  `json:"message"`
}

// newStatusReport has empty lists, so that a script meets no null there.
func newStatusReport() *statusReport {
	return &statusReport{Nodes: []nodeReport{}, Problems: []statusProblem{}}
}

func (r *statusReport) addProblem(code, node, message string, causes ...raftstore.QuorumCause) {
	r.Problems = append(r.Problems, statusProblem{Code: code, Node: node, Causes: causes, Message: message})
}

// addRemark adds text below the table, unless the text is "". With a code, the text is also a problem.
func (r *statusReport) addRemark(code, text string) {
	text = strings.TrimSpace(text)
	if text == "" {
		return
	}

	r.remarks = append(r.remarks, text)
	if code != "" {
		r.addProblem(code, "", text)
	}
}

func (r *statusReport) addConditions(node string, reasons map[string]string) {
	for _, name := range slices.Sorted(maps.Keys(reasons)) {
		r.addProblem(name, node, reasons[name])
	}
}

func (r *statusReport) fail(code string, err error) {
	r.failure = err
	r.addProblem(code, r.Node, err.Error())
}

func (r *statusReport) has(code string) bool {
	return slices.ContainsFunc(r.Problems, func(p statusProblem) bool { return p.Code == code })
}

func nameRole(isWorker bool) string {
	if isWorker {
		return "worker"
	}
	return "server"
}

func (n *Node) gatherStatus(ctx context.Context) *statusReport {
	check, wasReady := n.restartCheck.Load().(*restartCheck)
	obstacle := ""
	if wasReady {
		obstacle = check.report()
	}

	stats := n.Stats()

	r := newStatusReport()
	r.stats = stats
	r.Node, r.Role, r.Ready = n.Name(), nameRole(n.IsWorker()), stats.Ready
	r.Leader, r.Pods, r.LocalPods = stats.Leader, stats.Pods, stats.LocalPods
	if !n.IsWorker() {
		r.Voters, r.quorum = stats.Store.Voters, n.Store.Quorum()
	}

	switch {
	case r.Voters > 0 && stats.Store.Waiting != "":
		r.fail(codeNoMajority, fmt.Errorf("%s is not ready: %w", n.Name(), n.noMajorityError(stats.Store.Waiting)))
	case !stats.Ready:
		r.fail(codeNotReady, fmt.Errorf("%s is not ready: %s. %s", n.Name(), stats.Waiting, n.adviseWhenStuck()))
	case !n.IsWorker():
		n.gatherCluster(ctx, r)
	case stats.Worker.Server == "":
		r.fail(codeNotReady, fmt.Errorf("%s has no connection to a server. %s", n.Name(), n.program.suggestDoctor()))
	}

	if len(r.Nodes) == 0 {
		r.addConditions(r.Node, stats.TroubleReasons)
	}
	if !n.IsWorker() {
		n.addClosedPorts(r)
	}
	r.addTwins()
	r.addRestartCheck(obstacle)
	r.addSupervisor()

	return r
}

// addClosedPorts gives the numbers of the ports that the store's advice speaks of.
func (n *Node) addClosedPorts(r *statusReport) {
	for _, peer := range n.Store.Peers() {
		isClosed := slices.ContainsFunc(r.quorum.Problems, func(p raftstore.QuorumProblem) bool {
			return p.Node == peer.Name && p.Cause == raftstore.CauseUnreachable && !isSilent(p)
		})
		if isClosed && peer.Addr.IsValid() {
			r.addRemark("", fmt.Sprintf(`The port of %s is %d/tcp, at %v. Run "%s doctor" at both ends.`,
				peer.Name, peer.Addr.Port(), peer.Addr.Addr(), n.program.Name))
		}
	}
}

// adviseWhenStuck is for a node that does not work, although it may know of a leader.
func (n *Node) adviseWhenStuck() string {
	if n.IsWorker() {
		return n.program.suggestDoctor()
	}
	return strings.Join(append(adviseOnCauses(n.Store.Quorum().Problems), n.program.suggestDoctor()), " ")
}

// gatherCluster adds what a server knows only with a majority.
func (n *Node) gatherCluster(ctx context.Context, r *statusReport) {
	reading, cancel := context.WithTimeout(ctx, statusTimeout) // a hung disk holds up a read for ever
	defer cancel()

	err := n.checkMajority(reading)
	if err != nil && reading.Err() == nil {
		r.fail(codeNoMajority, err)
		return
	}

	if err == nil {
		err = n.gatherDetails(ctx, r)
	}
	if err != nil {
		r.fail(codeNoAnswer, fmt.Errorf("%s cannot check its cluster: %w. %s", n.Name(), err, n.adviseWhenStuck()))
	}
}

// gatherDetails reads the nodes early, since their notes may tell why a later step fails.
func (n *Node) gatherDetails(ctx context.Context, r *statusReport) error {
	quorum, err := checkQuorum(ctx, n)
	if err != nil {
		return err
	}
	r.Voters, r.quorum = cmp.Or(len(quorum.Voters), r.Voters), quorum

	if err := n.gatherNodes(ctx, r); err != nil {
		return err
	}

	images, err := checkImages(ctx, n)
	if err != nil {
		return err
	}

	r.addTolerance(images)
	r.addRemark(codeImageUnavailable, n.program.describeBrokenImages(images))
	r.addStore(r.stats.Store)
	r.addBackups()
	return nil
}

func checkQuorum(ctx context.Context, n *Node) (raftstore.Quorum, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	return n.Store.CheckQuorum(ctx)
}

func checkImages(ctx context.Context, n *Node) (registry.Redundancy, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	return n.Registry.CheckCopies(ctx)
}

func (n *Node) gatherNodes(ctx context.Context, r *statusReport) error {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	var awaited []string
	clusterID := n.Store.Stats().Cluster
	serverAt := map[netip.AddrPort]string{}
	for row, err := range n.Nodes.All(ctx) {
		if err != nil {
			return fmt.Errorf("reading the nodes, which takes a majority of the servers: %w", err)
		}

		status := row.Value.Status
		if status.State == "" { // it has not joined yet
			continue
		}

		node := n.examineNode(r, row.Value)
		if !status.Worker && status.State.HasLease() {
			if other, isTaken := serverAt[status.Addr]; isTaken {
				note := "has the address of " + other + ": check the setting advertise on both"
				node.notes = append(node.notes, note)
				r.addProblem(codeDuplicateServer, node.Name, "it "+note)
			}
			serverAt[status.Addr] = node.Name
		}

		if isAwaited(status, clusterID) {
			awaited = append(awaited, node.Name)
		}

		r.Nodes = append(r.Nodes, node)
	}

	r.addRemark("", n.program.describeAwaited(awaited))
	return nil
}

// isAwaited reports whether a node's row is from before a restore, and the node may have files or saves that are newer.
func isAwaited(s state.NodeStatus, clusterID string) bool {
	return s.Cluster != "" && s.Cluster != clusterID && (s.RunsPods || !s.Worker)
}

// examineNode adds the node's problems to the report.
func (n *Node) examineNode(r *statusReport, info cluster.NodeInfo) nodeReport {
	status := info.Status
	node := nodeReport{
		Name:     info.Name,
		Role:     nameRole(status.Worker),
		State:    status.State,
		Address:  status.Addr.Addr(),
		Cordoned: info.Cordoned || status.Cordoned,
		Draining: info.IsDraining(),
	}

	if !status.Worker {
		node.Vote = findVote(r.quorum, info.Name)
		if vote := describeVote(r.quorum, info.Name); vote != "" {
			node.notes = append(node.notes, vote)
		}
		if !status.State.HasLease() && n.isHeardOf(r.quorum, info.Name) {
			node.notes = append(node.notes, "runs, but has no lease here")
		}
	}
	node.notes = append(node.notes, n.program.listNotes(info, r.Leader)...)

	if status.State != state.Up {
		r.addProblem(codeNodeNotUp, info.Name, "it is "+string(status.State))
	}
	r.addConditions(info.Name, status.Conditions)
	r.addConditions(info.Name, status.Warnings)

	return node
}

// isHeardOf reports whether gossip or the store has signs of life from a server.
func (n *Node) isHeardOf(q raftstore.Quorum, server string) bool {
	if n.Members != nil {
		if member, _ := n.Members.Member(server); member.State == membership.Alive {
			return true
		}
	}

	return slices.ContainsFunc(q.Problems, func(p raftstore.QuorumProblem) bool {
		return p.Node == server && (p.From != "" || p.Cause == raftstore.CauseDisk)
	})
}

// findVote returns "" if the view is unknown.
func findVote(q raftstore.Quorum, server string) string {
	switch {
	case len(q.Voters) == 0:
		return ""
	case slices.Contains(q.Voters, raftstore.Voter{Name: server, Healthy: true}):
		return voteHealthy
	case slices.Contains(q.Joining, server):
		return voteJoining
	case slices.Contains(q.Voters, raftstore.Voter{Name: server}):
		return voteUnhealthy
	}

	return voteNone
}

// listCauses returns why a voter is not healthy.
func listCauses(q raftstore.Quorum, server string) (causes []raftstore.QuorumCause) {
	for _, p := range q.Problems {
		isAsCaller := p.From == server && findVote(q, p.Node) == voteHealthy
		if (p.Node == server || isAsCaller) && !slices.Contains(causes, p.Cause) {
			causes = append(causes, p.Cause)
		}
	}
	return causes
}

func (r *statusReport) addTolerance(images registry.Redundancy) {
	q := r.quorum
	for _, voter := range q.Voters {
		if !voter.Healthy {
			r.addProblem(codeUnhealthyVoter, voter.Name, q.Advice(), listCauses(q, voter.Name)...)
		}
	}

	r.FailureTolerance = min(q.FailureTolerance(), images.FailureTolerance)
	areAllWell := len(q.Voters) > 0 && q.HealthyVoters() == len(q.Voters) && len(q.Joining) == 0

	switch verdict := describeTolerance(q, images); {
	case r.FailureTolerance > 0:
		r.addRemark("", verdict)
	case areAllWell && q.FailureTolerance() == 0:
		r.addRemark(codeTooFewServers, verdict)
	default:
		r.addRemark(codeNoServerMayFail, verdict)
	}
}

func (r *statusReport) addStore(store *raftstore.Stats) {
	if store.DiskFull {
		r.addRemark(codeStoreFull, "The store takes no writes, since its disk is full. Make room there.")
	} else if store.Quota > 0 && store.Size > store.Quota/10*9 {
		r.addRemark(codeStoreFull, fmt.Sprintf("The store has used %d%% of its quota, at which it refuses new data. "+
			"Delete objects that you do not need.", 100*store.Size/store.Quota))
	}

	if store.NameConflicts > 0 {
		r.addRemark(codeDuplicateServer, "Two running servers have the same name. Switch the copy off.")
	}
}

func (r *statusReport) addBackups() {
	backups, isScheduled := r.stats.Addons[backup.AddonName].(backup.Stats)
	r.LastBackup = backups.Last

	switch {
	case !isScheduled:
	case backups.Failure != "":
		r.addRemark(codeBackupsFail, "Scheduled backups fail: "+backups.Failure)
	case backups.Last == nil:
		r.addRemark("", "This server has no backup yet.")
	default:
		r.addRemark("", "Last backup: "+backups.LastFile)
	}
}

// addTwins also asks the store, which may meet a twin before any node has the condition.
func (r *statusReport) addTwins() {
	const advice = "There are two clusters, and each may take writes. " +
		"Follow cluster/orchestrator/docs/runbooks.md#resolve-a-split-brain before any other advice."

	if r.has(state.TwinCluster) {
		r.addRemark("", advice)
	} else if slices.ContainsFunc(r.quorum.Problems, isOtherCluster) {
		r.addRemark(state.TwinCluster, advice)
	}
}
