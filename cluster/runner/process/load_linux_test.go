package process_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// One unit is one cut, which takes seconds.
func TestAtMostOneProcessAcrossCuts(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{Nodes: 3, Node: cluster.Config{Failover: 3 * time.Second}})
	h.putPod("only", lockingPod())

	node, _ := h.awaitHolder(func(string) bool { return true })
	for range min(scale.N(30), 150) {
		cut := node
		time.Sleep(rand.N(300 * time.Millisecond)) // anywhere between two renewals
		h.Partition(cut)
		h.awaitHolder(func(node string) bool { return node != cut })
		h.Heal()

		ctx := h.limited()
		h.eventually("the node is back", func() bool {
			row, _ := h.n.Nodes.Get(ctx, cut)
			return row.Value.Status.State == cluster.Up
		})

		node, _ = h.awaitHolder(func(string) bool { return true })
	}
}

// One unit is one rolling update. From scale 1 on there are 500 requests a second. They are sent on schedule, whether
// or not the earlier ones have been answered.
func TestRollingUpdateOfProcessesLosesNoRequest(t *testing.T) {
	scale.Gate(t)

	// Not in parallel: the longer it takes, the more requests it costs.
	h := startLocalProcesses(t, cluster.LocalConfig{Nodes: 3})
	h.rollOut("default/web", webProcesses(t, 3, "v0"))
	check(t, h.n.WaitRevision(h.limited(), must(h.n.Services.Put(h.limited(), "default/web", webService()))(t)))
	address := must(h.n.Services.Get(h.limited(), "default/web"))(t).Value.VIPs[0].String() + ":8080"

	var requests sync.WaitGroup
	var mu sync.Mutex
	var failures []error
	answers, sent, stop, began := map[string]int{}, 0, make(chan struct{}), time.Now()

	rate := time.Duration(min(scale.N(500), 500))
	inFlight := make(chan struct{}, 256) // so that a stalled machine does not run out of descriptors
	requests.Go(func() {
		for ; ; sent++ {
			select {
			case <-stop:
				return
			case <-time.After(time.Until(began.Add(time.Duration(sent) * time.Second / rate))):
			}

			inFlight <- struct{}{}
			requests.Go(func() {
				page, err := fetchPage(dialDirectly, address)
				<-inFlight
				mu.Lock()
				defer mu.Unlock()
				if _, version, _ := strings.Cut(page, " "); err == nil {
					answers[version]++
				} else {
					failures = append(failures, err)
				}
			})
		}
	})

	stopLoad := sync.OnceFunc(func() { close(stop); requests.Wait() })
	defer stopLoad()

	updates := min(scale.N(20), 200)
	for i := range updates {
		version := fmt.Sprint("v", i+1)
		h.rollOut("default/web", webProcesses(t, 3, version))
		h.eventually("the old pods are gone, and the new ones have answered", func() bool {
			pods := must(h.n.Sets.Pods(h.limited(), "default/web"))(t)
			mu.Lock()
			defer mu.Unlock()
			return len(pods) == 3 && answers[version] > 0
		})
	}

	stopLoad()
	t.Logf("%d updates under %d requests in %v", updates, sent, time.Since(began).Round(time.Millisecond))
	if len(failures) > 0 {
		t.Errorf("%d requests failed, the first with: %v", len(failures), failures[0])
	}
}

// When root runs the tests, some of them run again as nobody.
func TestProcessesAsOrdinaryUser(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	if !canChangeUser() {
		t.Skip("the other tests run as an ordinary user already")
	}

	dir := must(os.MkdirTemp("", "nobody"))(t) // the parents of the binary and of t.TempDir are closed to others
	defer os.RemoveAll(dir)

	binary := filepath.Join(dir, "cluster.test")
	check(t, os.Chmod(dir, 0o777|os.ModeSticky))
	check(t, exec.Command("install", "-m", "755", testBinary(t), binary).Run())
	tests := []string{
		"TestProcessesSurviveKillOfTheirNode", "TestWholePodDiesWithItsNode", "TestUnenforcedLimitsAreNamedOnce",
		"TestGuardsOfAnOrdinaryUser", "TestDaemonThatKeepsItsOutputIsKilled",
	}
	cmd := exec.CommandContext(t.Context(), binary, "-test.v", "-test.run", "^("+strings.Join(tests, "|")+")$")
	cmd.Dir, cmd.Env = dir, []string{"TMPDIR=" + dir, "PATH=/usr/bin:/bin"}

	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	if out, err := cmd.CombinedOutput(); err != nil || strings.Count(string(out), "--- PASS") != len(tests) {
		t.Errorf("%v\n%s", err, out)
	}
}
