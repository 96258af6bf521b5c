package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// A node may run for months on what it read at its start. The check here repeats the steps of a start that change
// nothing, so that an operator hears of a failure before some upgrade of the machine restarts the program.

// restartCheckInterval is for those who ask another node. "status" checks its own node anew.
const restartCheckInterval = time.Minute

// restartCheck belongs to a node that has been ready.
type restartCheck struct {
	node  *Node
	flags commonFlags            // of the command that runs the node
	had   map[string]fs.FileInfo // the essentialEntries that the node had when it became ready

	mu sync.Mutex // held across a check, so that an earlier result replaces no later one
}

// essentialEntries are what a node cannot make anew without becoming another node, or losing data.
var essentialEntries = []string{
	".", storeDir, secretsKeyFile, credentialsDir + "/node.key", credentialsDir + "/authority.json",
	workerDir + "/node.key", workerDir + "/joined.json",
}

// startCheckingRestart keeps the warning RestartWouldFail, until ctx ends.
func (n *Node) startCheckingRestart(ctx context.Context, flags commonFlags) {
	c := &restartCheck{node: n, flags: flags, had: n.settings.statEssentials(n.IsWorker())}
	n.restartCheck.Store(c)

	go func() { // nothing waits for it, since a file of the settings may be on a mount that hangs
		for retry.Sleep(ctx, restartCheckInterval) {
			c.report()
		}
	}()
}

// statEssentials leaves out what a node has kept from its time in the other role.
func (s *settings) statEssentials(isWorker bool) map[string]fs.FileInfo {
	found := map[string]fs.FileInfo{}
	for _, name := range essentialEntries {
		isOfRole := name == "." || (filepath.Dir(name) == workerDir) == isWorker
		if info, err := os.Stat(s.path(name)); err == nil && isOfRole {
			found[s.path(name)] = info
		}
	}
	return found
}

// report returns the reason for the warning, or "".
func (c *restartCheck) report() (reason string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if err := retry.CatchPanic(c.findObstacle); err != nil && c.node.Err() == nil {
		reason = c.node.program.rewordError(err)
	}

	c.node.Internals().Conditions.Report(conditions.RestartWouldFail, reason)
	return reason
}

func (c *restartCheck) findObstacle() error {
	n := c.node
	if err := checkEssentials(c.had); err != nil {
		return err
	}
	if err := n.containers.CheckMoved(); errors.Is(err, container.ErrMoved) {
		return fmt.Errorf("%w\n%s", err, n.program.adviseCopyingAgain())
	}

	if info, err := os.Stat(c.flags.settingsFile); err == nil && info.Mode().Type() == fs.ModeNamedPipe {
		return nil // it cannot be read a second time
	}

	custom := n.program.newCustomSettings()
	next, err := n.program.readSettings(c.flags, custom)
	if err != nil {
		return err
	}
	if !isSameDir(next.Dir, n.settings.Dir) {
		return fmt.Errorf(`dir: is %s, and the node runs in %s; run "%s stop" before you move it`,
			next.Dir, n.settings.Dir, n.program.Name)
	}

	if err := n.program.tryStart(next, n.IsWorker()); err != nil {
		return err
	}
	if n.program.CheckRestart == nil {
		return nil
	}

	return n.program.CheckRestart(n, custom)
}

func isSameDir(a, b string) bool {
	_, err := os.Stat(a)
	return err == nil && !isOtherDir(a, b)
}

// checkEssentials compares no content, since a node rewrites its credentials.
func checkEssentials(had map[string]fs.FileInfo) error {
	var errs []error
	for _, path := range slices.Sorted(maps.Keys(had)) {
		switch now, err := os.Stat(path); {
		case err != nil:
			errs = append(errs, fmt.Errorf("%w; put it back", err))
		case now.IsDir() && !os.SameFile(now, had[path]):
			errs = append(errs, fmt.Errorf("%s was replaced while the node was running; put the original back", path))
		case filepath.Ext(path) == ".key" && now.Size() != had[path].Size():
			errs = append(errs, fmt.Errorf("%s is damaged; put your copy of the file back", path))
		}
	}

	return errors.Join(errs...)
}

// newCustomSettings returns a zero value in place of Options.Settings, which the running program reads.
func (p *program) newCustomSettings() any {
	if p.Settings == nil {
		return nil
	}
	return reflect.New(reflect.TypeOf(p.Settings).Elem()).Interface()
}

// tryStart reads what a start with these settings would read.
func (p *program) tryStart(s *settings, isWorker bool) error {
	joinedAs, err := cluster.DirName(s.Dir)
	if err != nil {
		return err
	}
	if joinedAs != "" && joinedAs != s.Name {
		return fmt.Errorf("name: is %q, and the node has joined as %q; correct the setting", s.Name, joinedAs)
	}

	_, nodeErr := p.nodeConfigOf(s, nil)
	_, imagesErr := s.Containers.imageConfig()
	_, registryErr := s.Containers.Pushed.registryConfig()
	_, backupsErr := s.backupSchedule()
	errs := []error{nodeErr, imagesErr, registryErr, backupsErr, checkNotSuperseded(s)}
	if isWorker {
		return errors.Join(errs...)
	}

	_, acmeErr := s.Gateway.ACME.load()
	errs = append(errs, acmeErr)
	if s.API.OIDC != nil {
		_, oidcErr := s.API.OIDC.load()
		errs = append(errs, oidcErr)
	}
	if _, err := os.Stat(filepath.Dir(s.API.AuditLog)); err != nil && s.API.AuditLog != "" {
		errs = append(errs, fmt.Errorf("api.auditLog: %w", err))
	}

	return errors.Join(errs...)
}

// addRestartCheck replaces the warning in the node's row, which may be a minute old and is shortened.
func (r *statusReport) addRestartCheck(reason string) {
	r.Problems = slices.DeleteFunc(r.Problems, func(p statusProblem) bool {
		return p.Code == state.RestartWouldFail && p.Node == r.Node
	})

	if reason != "" {
		r.addProblem(state.RestartWouldFail, r.Node, reason)
		r.remarks = append(r.remarks, "Do not restart this node, whose start would fail: "+reason)
	}
}
