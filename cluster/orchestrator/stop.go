package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/uninstall"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// While a node halts its pods, it keeps sending one of these bytes, which tells a hang from a long grace period.
const (
	podsAreEnding byte = '.'
	podsHaveEnded byte = '\n'

	haltInterval = 100 * time.Millisecond
	silenceLimit = 10 * time.Second
)

type stopFlags struct{ timeout time.Duration }

func defineStopFlags(flags *flag.FlagSet) any {
	f := new(stopFlags)
	flags.DurationVar(&f.timeout, "timeout", 5*time.Minute,
		"kill the pods that still run after this time, whatever their grace periods; 0 kills them at once")
	return f
}

func (f *stopFlags) Validate() error {
	if f.timeout < 0 {
		return errors.New("-timeout must not be negative")
	}
	return nil
}

func stopNode(ctx context.Context, call *Call) error {
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		return errors.New("stopping a node needs Linux and root")
	}

	// The setting dir may name a copy already.
	dirs := []string{call.Dir}
	if original := findOriginal(call.Dir); original != "" && readSuccessor(original) == "" {
		dirs = []string{original, call.Dir}
	}

	graceEnd := time.Now().Add(call.Flags.(*stopFlags).timeout)
	for _, dir := range dirs {
		s, inDir := *call.settings, *call
		s.Dir = dir
		inDir.setSettings(&s)
		if err := inDir.stopInDir(ctx, graceEnd); err != nil {
			return err
		}
	}

	if !call.settings.has(containersDir) {
		return fmt.Errorf("%s has no node; check -dir and the setting dir. "+
			"If the node is in another directory, its pods have not been stopped", call.Dir)
	}
	return call.printf("The node in %s is stopped, with all its containers.\n", call.Dir)
}

func (c *Call) stopInDir(ctx context.Context, graceEnd time.Time) error {
	s := c.settings
	log := slog.New(slog.NewTextHandler(c.Stderr, nil))
	wasInUse := findNodeProcess(s.Dir) != 0 || hasRunningContainers(s.Dir)

	if err := c.endNode(ctx, graceEnd); err != nil {
		return err
	}

	// Before the containers are gone, which until then show that an earlier copy is out of date.
	if wasInUse && !isUnusedCopy(s.Dir) {
		countUse(s.Dir, log)
	}

	ctx, cancel := context.WithTimeout(ctx, max(time.Until(graceEnd), 0)+killPatience)
	defer cancel()

	containers := container.Config{
		Dir:    s.path(containersDir),
		Cgroup: cmp.Or(s.Containers.Cgroup, c.program.podsUnitCgroup()),
		Logger: log,
	}
	stopContainers := func(ctx context.Context) error {
		return container.StopAll(ctx, containers, time.Until(graceEnd))
	}

	err := uninstall.Stop(ctx, uninstall.Config{
		Node:    s.nodeConfig(),
		Steps:   append([]uninstall.Step{stopContainers}, c.uninstallSteps()...),
		Entries: programEntries,
		Marks:   []string{attemptFile, containersDir + "/pods"},
	})

	switch {
	case errors.Is(err, uninstall.ErrRunning):
		return errors.New("the node is still running, or has been started again; stop the service that runs it, " +
			"and repeat the command")
	case errors.Is(err, uninstall.ErrNotNodeDir):
		return fmt.Errorf("%s is not a node's directory; check -dir and the setting dir", s.Dir)
	}

	return err
}

// endNode lets a node that answers halt its pods, and then ends the node's process.
func (c *Call) endNode(ctx context.Context, graceEnd time.Time) error {
	// The pods stay halted as long as the question is open. So an interrupted command leaves a node that works.
	asking, hangUp := context.WithCancel(ctx)
	defer hangUp()

	patience := shutdownTimeout + silenceLimit
	if c.haltPods(asking, graceEnd) {
		fmt.Fprintf(c.Stderr, "The node has not answered for %v, and is killed.\n", silenceLimit)
		patience = 0
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	return c.endNodeProcess(ctx, patience)
}

// haltPods ignores a node that does not run, or does not know the command. Its containers are stopped without it.
func (c *Call) haltPods(ctx context.Context, graceEnd time.Time) (hangs bool) {
	progress, failed := make(progressWriter, 1), make(chan error, 1)
	go func() { failed <- c.AskNode(ctx, nil, progress) }()

	for {
		select {
		case state := <-progress:
			if state == podsHaveEnded || time.Now().After(graceEnd) {
				return false
			}
		case <-failed: //nolint:errcheck // the containers are stopped without the node
			return false
		case <-time.After(silenceLimit):
			return true
		}
	}
}

// progressWriter passes on the bytes that it has room for.
type progressWriter chan byte

func (w progressWriter) Write(p []byte) (int, error) {
	for _, state := range p {
		select {
		case w <- state:
		default:
		}
	}
	return len(p), nil
}

// holdPodsHalted is the node's side of haltPods.
func holdPodsHalted(ctx context.Context, call *Call, n *Node) error {
	halted := make(chan struct{})
	go func() {
		defer close(halted)
		if resume, err := n.Internals().HaltPods(ctx, nil); err == nil { // the loop sees why it fails
			context.AfterFunc(ctx, resume)
		}
	}()

	for {
		state := podsAreEnding
		if chans.IsClosed(halted) {
			state = podsHaveEnded
		}
		if _, err := call.Stdout.Write([]byte{state}); err != nil {
			return err
		}

		select {
		case <-time.After(haltInterval):
		case <-n.Done():
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
