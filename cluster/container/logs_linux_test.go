package container_test

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

func TestFollowAndTailCrossRotations(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.LogFileSize = 16 << 10
		m.start()
		m.put("a", "seq 10000; await rotated; seq 10001 20000", workload.Pod{})
		m.awaitPod("a", isReady)
		followed := must(m.Logs(m.ctx(), "default/a", cluster.LogOptions{Follow: true}))
		defer followed.Close()

		m.await("a rotation", func() bool {
			return len(must(filepath.Glob(m.Dir+"/node/pods/default_a/pod.log-records/0.log.*"))) > 1
		})

		m.touch("rotated")
		var lines []string
		for i := range 20000 {
			lines = append(lines, fmt.Sprintln(i+1))
		}

		m.equal("whether all was followed", string(must(io.ReadAll(followed))) == strings.Join(lines, ""), true)
		m.equal("whether the tail is whole",
			m.logWith("a", cluster.LogOptions{Tail: 19000}) == strings.Join(lines[1000:], ""), true)
	})
}

type stalledWriter struct{ began, release chan struct{} }

func (w stalledWriter) Write(p []byte) (int, error) {
	select {
	case w.began <- struct{}{}:
	default:
	}
	<-w.release
	return len(p), nil
}

func TestFullDiskAndSlowAttachBlockNoContainer(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		if pods := m.Dir + "/node/pods"; ownsNamespaces() {
			check(os.MkdirAll(pods, 0o755))
			check(unix.Mount("tmpfs", pods, "tmpfs", 0, "size=1m"))
			defer unix.Unmount(pods, unix.MNT_DETACH)
		}

		m.start()
		m.put(
			"a",
			"until [ -e /shared/attached ]; do echo tick; sleep 0.02; done; head -c 50000000 /dev/zero; touch /shared/written; await end; exit 7",
			workload.Pod{},
		)

		m.awaitPod("a", isReady)
		w := stalledWriter{make(chan struct{}, 1), make(chan struct{})}
		defer close(w.release)

		go m.Exec(m.Context(), "default/a", cluster.ExecOptions{Stdout: w})
		m.await("the first output", func() bool { return len(w.began) > 0 })
		m.touch("attached")
		m.awaitFile("written")
		m.touch("end")
		m.equal("the exit code", m.awaitPod("a", hasFailed).Exit.Code, 7)
		m.remove("a")
	})
}
