package container_test

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/internal/base/containerid"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

func newMachineWithLogDir(t *testing.T) *machine {
	m := newMachine(t, "crun")
	m.Runtime.LogDir = m.Dir + "/var/log"
	return m
}

// published returns the records behind a run's link, without their times.
func (m *machine) published(pod, container string, restarts int) string {
	uid := must(m.Pods.Get(m.ctx(), "default/"+pod)).Value.UID()
	id := containerid.Of(uid, container, restarts)
	link := fmt.Sprintf("%s/containers/%s_default_%s-%s.log", m.Runtime.LogDir, pod, container, id)

	path, _ := filepath.EvalSymlinks(link)
	if !strings.HasSuffix(path, fmt.Sprintf("/var/log/pods/default_%s_%s/%s/%d.log", pod, uid, container, restarts)) {
		return "a link to " + path
	}

	var records strings.Builder
	for line := range strings.Lines(string(must(os.ReadFile(path)))) {
		_, record, _ := strings.Cut(line, " ")
		records.WriteString(record)
	}
	return records.String()
}

func (m *machine) awaitPublished(pod, container string, restarts int, want string) {
	m.Helper()
	m.awaitNil(func() error {
		if got := m.published(pod, container, restarts); got != want {
			return fmt.Errorf("run %d of %s has published %q; want %q", restarts, container, got, want)
		}
		return nil
	})
}

func (m *machine) awaitNothingPublished() {
	m.Helper()
	m.await("the removal of the published logs", func() bool {
		return len(must(filepath.Glob(m.Runtime.LogDir+"/*/[^.]*"))) == 0
	})
}

func TestEachRunIsPublishedUntilItsPodGoes(t *testing.T) {
	scale.Gate(t)

	m := newMachineWithLogDir(t)
	m.start()
	m.put("a", "[ -e /shared/end ] || { echo first >&2; await end; exit 1; }; echo second"+idle, workload.Pod{
		Container:                 "app",
		Restart:                   workload.Always,
		TerminationMessageFromLog: true,
		Init:                      []workload.Container{{Name: "init", Image: busybox, Command: shell("printf ready")}},
		Containers: []workload.Container{
			{Name: "shell", Image: busybox, TTY: true, Command: shell("echo hi >&2" + idle)},
		},
	})

	m.awaitPublished("a", "init", 0, "stdout P ready\n")
	m.awaitPublished("a", "shell", 0, "stdout F hi\r\n")
	m.awaitPublished("a", "app", 0, "stderr F first\n")
	m.touch("end")
	m.awaitPublished("a", "app", 1, "stdout F second\n")

	m.equal("the first run", m.published("a", "app", 0), "stderr F first\n")
	m.equal("the log", m.log("a"), "first\nsecond\n")
	m.equal("the previous log", m.logWith("a", cluster.LogOptions{Previous: true}), "first\n")
	m.equal("the standard output", m.logWith("a", cluster.LogOptions{Stream: state.Stdout}), "second\n")

	s := m.awaitPod("a", func(s workload.PodStatus) bool { return s.Restarts == 1 })
	m.equal("the termination message", s.Exit.TerminationMessage, "first\n")
	m.equal("the log since the exit", m.logWith("a", cluster.LogOptions{Since: s.Exit.Time}), "second\n")

	// Neither a kill nor another setting makes the node forget the files.
	logDir := m.Runtime.LogDir
	m.stop(unix.SIGKILL)
	m.Runtime.LogDir = ""
	m.start()
	m.equal("the log", m.log("a"), "first\nsecond\n")

	m.Runtime.LogDir = logDir
	m.remove("a")
	m.awaitNothingPublished()
}

func TestStreamsDoNotMixAndAPromptIsFollowed(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.put("a", `printf '{"request":6'; await shown; echo '{"warning":2}' >&2; await warned; echo '47}'`, workload.Pod{})
	m.awaitPod("a", isReady)

	followed := must(m.Logs(m.ctx(), "default/a", cluster.LogOptions{Follow: true}))
	defer followed.Close()
	lines := bufio.NewReader(followed)

	m.equal("the unfinished line", must(lines.ReadString('6')), `{"request":6`)
	m.touch("shown")
	m.equal("the other stream", must(lines.ReadString('}')), "\n"+`{"warning":2}`)
	m.touch("warned")

	m.awaitPod("a", hasSucceeded)
	m.equal("the log", m.log("a"), `{"warning":2}`+"\n"+`{"request":647}`+"\n")
}

func TestPublishedLogsGoWhenTheNodesDirectoryIsWiped(t *testing.T) {
	scale.Gate(t)

	m := newMachineWithLogDir(t)
	m.start()
	m.run("a", "echo done", workload.Pod{Container: "app"}, "done\n")
	m.awaitPublished("a", "app", 0, "stdout F done\n")

	m.stop(unix.SIGTERM)
	check(os.RemoveAll(m.Dir + "/node"))
	m.start()
	m.awaitNothingPublished()
}

func TestContainerRunsIfItsLogCannotBePublished(t *testing.T) {
	scale.Gate(t)

	m := newMachineWithLogDir(t)
	check(os.WriteFile(m.Dir+"/var", nil, 0o600))
	m.start()
	m.run("a", "echo done", workload.Pod{}, "done\n")
}

func TestLogDirMustBeAbsolute(t *testing.T) {
	_, err := container.Open(container.Config{Dir: t.TempDir(), LogDir: "log"})
	if fault, _ := errors.AsType[*clusterparts.FieldError](err); fault == nil || fault.Path != "LogDir" {
		t.Error(err)
	}
}
