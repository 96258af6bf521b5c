package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	kubeconfigLifetime = 365 * 24 * time.Hour
	shutdownTimeout    = time.Minute
)

type upFlags struct{ existing bool }

func defineUpFlags(flags *flag.FlagSet) any {
	f := new(upFlags)
	flags.BoolVar(&f.existing, "existing", false, "never start a new cluster, and never join again after \"leave\"")
	return f
}

// runNode is both "up" and "join".
func runNode(ctx context.Context, call *Call) error {
	setup, err := call.program.prepareSetup(call.settings, call.Args, call.Stderr)
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		return cmp.Or(err, errors.New("a node needs Linux and root, for the network of its pods"))
	}

	// A "join" with a bad token is an attempt too.
	if err := errors.Join(err, noteJoinAttempt(call.settings, call.Args)); err != nil {
		return err
	}

	if err := checkExisting(call, setup); err != nil {
		return err
	}
	if err := checkRangesOfNewNode(call.settings, &setup.Cluster); err != nil {
		return err
	}

	// As the unit does, and a kubelet: Guaranteed pods get the score just above. It needs CAP_SYS_RESOURCE.
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-999"), 0)

	call.program.protectPodsUnit(ctx, setup.Cluster.Logger)

	for {
		if err := openAndRun(ctx, call, setup); !errors.Is(err, errReopen) {
			err = call.program.addCure(call.settings, err)
			call.program.noteFailure(call.settings, err)
			return err
		}

		if ctx.Err() != nil {
			return nil
		}

		mayFound := setup.Cluster.Token == cluster.NewCluster || setup.Cluster.BootstrapExpect > 0
		if mayFound && !call.settings.hasStore() {
			return fmt.Errorf("the store in %s has gone while the node was running", call.settings.Dir)
		}
	}
}

// errReopen ends a node that has a new address, or new settings from its servers.
var errReopen = errors.New("the node is opened again")

// openAndRun is the life of one node, which ends with ctx or when the node is outdated.
func openAndRun(ctx context.Context, call *Call, setup *Setup) (err error) {
	n := &Node{program: call.program, settings: call.settings, stderr: call.Stderr, log: setup.Cluster.Logger}
	defer func() {
		closeErr := n.closeParts()
		if !errors.Is(err, errReopen) {
			err = errors.Join(err, closeErr)
		} else if closeErr != nil {
			n.log.Warn("the node has not closed cleanly, and is opened again", "error", closeErr)
		}
	}()

	if err := n.open(setup); err != nil {
		return err
	}

	n.warnOfOverlap()

	life, end := n.untilOutdated(ctx)
	defer end()

	err = n.announceWhenReady(life, call)
	if err == nil || life.Err() != nil {
		err = n.runUntilStopped(life)
	}

	if chans.IsClosed(n.Outdated()) && (err == nil || errors.Is(err, cluster.ErrOutdated)) && !n.hasLeftCluster() {
		return errReopen
	}

	return err
}

// untilOutdated returns a context that also ends when the node is outdated. A "leave" that has begun ends first.
func (n *Node) untilOutdated(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		select {
		case <-n.Outdated():
			if !n.hasLeftCluster() {
				cancel()
			}
		case <-ctx.Done():
		}
	}()

	return ctx, cancel
}

// checkExisting is what the flag -existing does. systemd also restarts a program that has ended after "leave", and a
// token in the settings would then bring the node back.
func checkExisting(call *Call, setup *Setup) error {
	if flags, isUp := call.Flags.(*upFlags); !isUp || !flags.existing {
		return nil
	}

	s, name := call.settings, call.program.Name
	if setup.Cluster.Token == cluster.NewCluster && !s.hasStore() {
		return fmt.Errorf(`%s has no node; check -dir and the setting dir, and that the disk is mounted. `+
			`On a new machine, run "%s join SERVER" once, or "%[2]s up" to start a new cluster`, s.Dir, name)
	}

	if s.has(leftFile) && !s.hasCredentials() {
		return fmt.Errorf(`this node has left its cluster; stop it with "systemctl disable --now %s". `+
			`To join again, run "%[1]s join SERVER" once`, name)
	}

	return nil
}

// checkRangesOfNewNode passes a node that has been ready. A store is no sign of that: a server that the cluster has
// refused for its ranges has one, and comes back with other ranges.
func checkRangesOfNewNode(s *settings, cfg *cluster.Config) error {
	if s.Network.AllowOverlap || s.has(kubeconfigFile) || s.has(serversFile) {
		return nil
	}

	// A worker learns its ranges only as it opens.
	if cfg.OpensWorker() {
		tune := cfg.Tune
		cfg.Tune = func(parts *cluster.Parts) {
			parts.Worker.CheckNetwork = checkOverlap
			tune(parts)
		}
		return nil
	}

	role, err := cluster.DirRole(s.Dir)
	if err != nil || role == cluster.WorkerRole { // a worker that becomes a server
		return err
	}

	return checkOverlap(cfg.PodNetwork)
}

// warnOfOverlap is for ranges that have grown, and for routes that have come, since the node was new. A refusal would
// take a working node out of its cluster at any restart.
func (n *Node) warnOfOverlap() {
	if n.settings.Network.AllowOverlap {
		return
	}
	if err := checkOverlap(n.Config().PodNetwork); err != nil {
		n.log.Warn("the cluster may hide a network of this machine", "error", err)
	}
}

func checkOverlap(network cluster.PodNetwork) error {
	err := cluster.CheckRoutes(network)
	if errors.As(err, new(*clusterparts.FieldError)) {
		return fmt.Errorf("%w; choose other ranges for the cluster, or set network.allowOverlap", err)
	}

	return err
}

// announceWhenReady has no time limit: after a power cut, the other servers may be long in coming.
func (n *Node) announceWhenReady(ctx context.Context, call *Call) error {
	isJoining := n.settings.has(attemptFile) || len(call.Args) > 0
	for patience := 5 * time.Second; ; patience = time.Minute {
		attempt, cancel := context.WithTimeout(ctx, patience)
		err := n.saveWhenReady(retry.HideDeadline(attempt), isJoining)
		cancel()

		if err == nil {
			break
		}
		if !errors.Is(attempt.Err(), context.DeadlineExceeded) {
			return err
		}

		n.log.Warn("the node is not ready yet", "error", err, "advice", n.program.suggestDoctor())
	}

	n.startCheckingRestart(ctx, call.common)

	if !isInstalled("crun") && !isInstalled("runc") {
		n.log.Warn("no pod starts here until the package runc or crun is installed")
	}

	return n.printReady(call)
}

func isInstalled(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}

// saveWhenReady writes the files that a node has once it has been ready.
func (n *Node) saveWhenReady(ctx context.Context, isJoining bool) error {
	if err := n.WaitReady(ctx); err != nil {
		return err
	}

	if isJoining {
		if err := saveServers(n.settings, n.Config().Join); err != nil {
			return err
		}
	}

	if n.IsWorker() {
		return nil
	}

	return n.saveKubeconfig(ctx)
}

func (n *Node) saveKubeconfig(ctx context.Context) error {
	if err := n.API.WaitReady(ctx); err != nil {
		return fmt.Errorf("waiting for Kubernetes' API: %w", err)
	}

	text, err := n.API.Kubeconfig(ctx, administrator(), kubeconfigLifetime)
	if err != nil {
		return fmt.Errorf("making the administrator's kubeconfig: %w", err)
	}

	err = atomicfile.WriteSynced(n.settings.path(kubeconfigFile), text)
	if err != nil && !n.settings.has(kubeconfigFile) {
		return fmt.Errorf("saving the administrator's kubeconfig: %w", err)
	}
	if err != nil { // a full disk must not keep a server from starting
		n.log.Warn("the kubeconfig is not renewed", "error", err)
	}

	return nil
}

const serverIsReady = `Server %[1]s is ready.
  kubectl   export KUBECONFIG=%[2]s
  dashboard https://%[3]s/ui/ with the token from "%[4]s token login"
  to join   %[5]s=TOKEN %[4]s join %[6]s
            with the TOKEN from "%[4]s token worker" or "%[4]s token server"
`

func (n *Node) printReady(call *Call) error {
	if n.IsWorker() {
		return call.printf("Worker %s is ready.\n", n.Name())
	}

	api := n.API.Addr()
	if api.Addr().IsUnspecified() {
		api = netip.AddrPortFrom(n.Addr().Addr(), api.Port())
	}

	return call.printf(serverIsReady,
		n.Name(), n.settings.path(kubeconfigFile), api, n.program.Name, n.program.tokenVariable(), n.Addr())
}

// runUntilStopped leaves the containers running.
func (n *Node) runUntilStopped(ctx context.Context) error {
	stopRenewing := n.startRenewingKubeconfig(ctx)
	defer stopRenewing()

	var apiDone <-chan struct{}
	if n.API != nil {
		apiDone = n.API.Done()
	}

	serveFailed, stopServing := n.startServing(ctx)
	select {
	case <-n.Done():
	case <-apiDone:
	case <-serveFailed:
	case <-ctx.Done():
	}

	serveErr := stopServing()
	if n.Err() != nil { // the API and the program's service fail with their node
		return n.explainStop()
	}
	if chans.IsClosed(apiDone) {
		return n.API.Err()
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()

	if err := n.GracefulStop(ctx); err != nil { // as beside servers that have crashed
		n.log.Warn("the node has stopped without handing over", "error", err)
	}

	return serveErr
}

// explainStop returns why the node has stopped, or nil if it has left the cluster.
func (n *Node) explainStop() error {
	if n.hasLeftCluster() {
		return nil
	}
	return n.Err()
}

// hasLeftCluster waits for a "leave" that has begun.
func (n *Node) hasLeftCluster() bool {
	n.leaving.Lock()
	defer n.leaving.Unlock()
	return n.hasLeft
}
