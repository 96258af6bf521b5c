package container_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const copierCommand = "clusterparts-copier files"

func (m *machine) copier() int { return m.awaitProcess(copierCommand) }

// awaitIdleCopiers returns when no copier holds a container's mounts.
func (m *machine) awaitIdleCopiers() {
	m.Helper()
	isMounts := func(fd string) bool {
		target, _ := os.Readlink(fd)
		return strings.HasPrefix(target, "mnt:")
	}

	m.await("the end of the copiers' calls", func() bool {
		var fds []string
		for pid, command := range listProcesses() {
			if command == copierCommand {
				fds = append(fds, must(filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)))...)
			}
		}
		return !slices.ContainsFunc(fds, isMounts)
	})
}

func TestOneCopierWorksAtEachPodsCostInTurn(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.require(hasLimits(), "cgroups")
	f := m.startForFiles("", workload.Pod{})
	m.ok(nil, f.write("/f", "x"))

	first, pods := m.copier(), cgroup.Path(m.Runtime.Cgroup).Child("pods")
	m.await("the copier to leave the pod", func() bool { return slices.Contains(pods.Child("copiers").PIDs(), first) })
	m.remove("a")
	m.await("the end of its directory", func() bool { return len(m.glob("pods/*")) == 0 })

	m.put("a", idle, workload.Pod{})
	m.awaitPod("a", isReady)
	m.ok(nil, m.Pods.Pause(m.ctx(), "default/a"))
	pod := pods.Child(filepath.Base(m.glob("pods/*")[0]))
	_, before := pod.Usage()

	until := f.watch("/shared", 1)
	m.ok(nil, f.write("/shared/f", "x"))
	m.ok(until("f"))

	_, after := pod.Usage()
	m.equal("whether the paused pod pays", after > before, true)
	m.equal("whether it has the first copier", slices.Contains(pod.PIDs(), first), true)

	check(unix.Kill(first, unix.SIGKILL))
	f.refuses("the watch of a killed copier", failureOf(until("never")), session.ErrLimit)
	m.equal("the next call", f.read("/shared/f"), "x")

	second := m.copier()
	m.remove("a")
	m.equal("the copier after its pod's end", findProcess(copierCommand), second)
}

func TestFilesOfAPodWithoutMemoryOrPIDs(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.require(hasLimits(), "cgroups")
	p := withThreeVolumes(workload.Pod{Limits: map[string]int64{"memory": 64 << 20, "pids": 48}})
	f := m.startForFiles("", p)
	until := f.watch("/shared", 1)

	writeMany := func() {
		var calls errgroup.Group
		for i := range 30 {
			calls.Go(func() error { return f.write(fmt.Sprint("/many/", i), strings.Repeat("x", 100<<10)) })
		}
		m.ok(nil, calls.Wait())
	}

	m.exec("a", "(while :; do sleep 999 & done) >/dev/null 2>&1; true") // until a fork fails
	writeMany()
	m.touch("seen")
	m.ok(until("seen"))

	var err error
	for i := 0; err == nil; i++ {
		err = f.write(fmt.Sprint("/memory/d/", i), strings.Repeat("x", 2<<20))
	}
	f.refuses("filling the memory", err, session.ErrLimit)

	writeMany()
	m.ok(nil, errors.Join(f.removeAll("/memory/d"), f.write("/memory/f", "x")))
	m.awaitPod("a", isReady)
}

func TestStalledCallsAndWatchesHoldUpNoOthers(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	f := m.startForFiles("truncate -s 500M /large; truncate -s 100K /small", workload.Pod{})

	var stalled errgroup.Group
	defer stalled.Wait()

	for range 8 { // more than a copier has threads for
		download, to := io.Pipe()
		defer download.Close()
		stalled.Go(func() error { return to.CloseWithError(f.readTo("/large", to)) })
		m.ok(download.Read(make([]byte, 1)))

		from, upload := io.Pipe()
		defer upload.Close()
		stalled.Go(func() error { return f.writeFrom("/stalled", from) })
		f.watch("/shared", 1)
	}

	var piped errgroup.Group
	for i := range 150 {
		from, to := io.Pipe()
		piped.Go(func() error { return to.CloseWithError(f.readTo("/small", to)) })
		piped.Go(func() error {
			defer from.Close()
			return f.writeFrom(fmt.Sprint("/copies/", i), from)
		})
	}

	m.ok(nil, piped.Wait())
}
