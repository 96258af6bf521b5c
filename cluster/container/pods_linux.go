package container

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// A pod has a directory with the keeper, and a lease on its images, from its first start until the node lets go of it.
// The link ownerLink there leads to ownerFile in the node's directory of the pod, which has the pod's ID for as long.
const (
	ownerLink = "owner"
	ownerFile = "containers.id"

	sweepInterval = 10 * time.Second
	// sweepPatience bounds a sweep, and so what the last adds to Close.
	sweepPatience = 30 * time.Second
)

// podID names one stay of a pod on a node. With KeepFiles, that lasts through several placements. p is the whole pod.
func podID(p workload.Pod) string {
	stay := p.Status.Placement
	if p.KeepFiles {
		stay = p.Status.Serial
	}

	sum := sha256.Sum256(fmt.Appendln(nil, p.Key(), p.Status.Node, stay, p.Status.Created.UnixNano()))
	return fmt.Sprintf("%x", sum[:8])
}

func isPodID(name string) bool {
	return len(name) == 16 && strings.Trim(name, "0123456789abcdef") == ""
}

func leaseOf(id string) string { return "pod-" + id }

// podUse exists while calls are about a pod.
type podUse struct {
	calls int           // guarded by linuxMachine.mu
	turn  chan struct{} // has a value while one of them changes what the containers share
}

// usePod also reports whether no other call is about the pod.
func (m *linuxMachine) usePod(id string) (use *podUse, alone bool, done func()) {
	m.mu.Lock()
	defer m.mu.Unlock()

	use = m.pods[id]
	if use == nil {
		use = &podUse{turn: make(chan struct{}, 1)}
		m.pods[id] = use
	}

	use.calls++
	return use, use.calls == 1, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		use.calls--
		if use.calls == 0 {
			delete(m.pods, id)
		}
	}
}

func (u *podUse) inTurn(ctx context.Context, f func() error) error {
	select {
	case u.turn <- struct{}{}:
		defer func() { <-u.turn }()
		return f()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// registerPod precedes all else that is made for a pod, so that a sweep finds it.
func (m *linuxMachine) registerPod(id, podStateDir string, keepsFiles bool) error {
	owner, err := filepath.Abs(filepath.Join(podStateDir, ownerFile))
	if err != nil {
		return err
	}

	link := filepath.Join(m.dir.Pod(id), ownerLink)
	if m.isOwned(id) && isSameFile(link, owner) { // in a copy, the link leads to the original
		return nil
	}

	write := atomicfile.Write
	if keepsFiles { // a sweep would take them after a power cut
		write = atomicfile.WriteSynced
	}

	// Its volumes are open to any user of a container, and so must be out of reach of the machine's.
	err = errors.Join(os.Chmod(podStateDir, 0o700), write(owner, []byte(id)),
		os.MkdirAll(m.dir.Pod(id), 0o700), os.RemoveAll(link))
	if err != nil {
		return err
	}

	return os.Symlink(owner, link)
}

// isOwned takes a file that cannot be read for the pod's.
func (m *linuxMachine) isOwned(id string) bool {
	text, err := os.ReadFile(filepath.Join(m.dir.Pod(id), ownerLink))
	return string(text) == id || err != nil && !errors.Is(err, fs.ErrNotExist)
}

func (m *linuxMachine) releasePod(ctx context.Context, p workload.Pod) error {
	return m.inTurnOf(ctx, p, m.removeContainers)
}

func (m *linuxMachine) removePodFiles(ctx context.Context, p workload.Pod, how runner.Removal) error {
	return m.inTurnOf(ctx, p, func(_ context.Context, id string) error {
		if how.SetAside && m.hasKeptLayer(id) {
			if err := m.setKeptLayerAside(id, &p); err != nil {
				return err
			}
		}
		return m.removeLayers(id)
	})
}

// inTurnOf calls work with the pod's ID, while nothing else changes the pod.
func (m *linuxMachine) inTurnOf(ctx context.Context, p workload.Pod, work func(context.Context, string) error) error {
	ctx, cancel := m.untilClose(ctx)
	defer cancel()
	id := podID(p)
	use, _, done := m.usePod(id)
	defer done()

	if err := use.inTurn(ctx, func() error { return work(ctx, id) }); err != nil {
		return fmt.Errorf("container: %w", err)
	}
	return nil
}

// removeContainers frees what a pod has in memory, and leaves its files.
func (m *linuxMachine) removeContainers(ctx context.Context, id string) error {
	if _, err := os.Lstat(m.dir.Pod(id)); errors.Is(err, fs.ErrNotExist) {
		return m.removePodCgroup(ctx, id) // it may have outlived the directory
	}
	if err := m.keeper.Release(ctx, id); err != nil {
		return fmt.Errorf("removing the pod's containers: %w", err)
	}

	m.reach("released")
	return m.removePodCgroup(ctx, id)
}

// removeLayers follows removeContainers, which unmounts the layers.
func (m *linuxMachine) removeLayers(id string) error {
	if err := m.cfg.Images.Release(leaseOf(id)); err != nil {
		return err
	}
	return rmtree.Remove(m.dir.Pod(id))
}

// keepSweeping removes the pods whose directory a node has removed without a word: one without the addon, or one that
// was wiped.
func (m *linuxMachine) keepSweeping() {
	for more := true; more; more = retry.Sleep(m.life, sweepInterval) {
		m.sweep()
	}
	m.sweep()
}

func (m *linuxMachine) sweep() {
	ctx, cancel := context.WithTimeout(context.Background(), sweepPatience)
	defer cancel()

	entries, _ := os.ReadDir(m.dir.Pods()) // the next sweep looks again
	for _, entry := range entries {
		id := entry.Name()
		if !isPodID(id) { // Config.Dir may be another program's by mistake
			continue
		}

		use, alone, done := m.usePod(id)
		if alone {
			err := use.inTurn(ctx, func() error {
				if m.awaitsRelink(id) || m.isOwned(id) {
					return nil
				}
				if err := m.removeContainers(ctx, id); err != nil {
					return err
				}
				return m.removeLayers(id)
			})

			if err != nil {
				m.cfg.Logger.Warn("the containers of a pod that is gone are not removed",
					"dir", m.dir.Pod(id), "error", err)
			}
		}

		done()
	}
}

// untilClose returns a context that also ends with the Runtime.
func (m *linuxMachine) untilClose(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(m.life, func() { cancel(context.Cause(m.life)) })
	return ctx, func() { stop(); cancel(nil) }
}
