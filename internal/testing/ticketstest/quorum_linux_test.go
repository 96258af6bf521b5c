package ticketstest

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A graceful stop must be as safe as a crash, however long the replica stays away.
func TestQuorumSurvivesALongRebootAndAFailure(t *testing.T) {
	requireTrial(t)
	tr := startTrial(t, buildService(t))
	rebooted := tr.storeLeader()
	others := tr.othersThan(rebooted)

	must(t, rebooted.process.Signal(syscall.SIGTERM))
	rebooted.awaitGracefulExit()
	time.Sleep(75 * time.Second) // DeadAfter is a minute
	tr.awaitWrites(others)

	others[0].kill()
	rebooted.start()
	tr.awaitTakeover(others[0])

	others[0].start()
	tr.awaitWhole()
	must(t, CheckFence(tr.readReports(rebooted)))
	must(t, tr.finish())
}

// The network fails just as all old replicas get SIGTERM.
func TestQuorumSurvivesAnOutageDuringBlueGreen(t *testing.T) {
	requireTrial(t)
	tr := startTrial(t, buildService(t))
	tr.awaitWhole()

	old, oldLoad := tr.replicas, tr.load
	tr.bootUnderLoad([]string{"d", "e", "f"})
	for _, r := range tr.replicas {
		Await(t, r.Name+" to be ready", func() error { return r.client.checkReady(t.Context()) })
	}

	// The load balancer drops the old replicas first. Open requests would delay their stop until the outage is over.
	oldLoad.Stop()
	all := slices.Concat(old, tr.replicas)
	for _, r := range all {
		r.dropPackets("input", "ip saddr 10.0.0.1-10.0.0.6")
	}
	for _, r := range old {
		must(t, r.process.Signal(syscall.SIGTERM))
	}

	time.Sleep(7 * time.Second)
	for _, r := range all {
		r.stopDropping()
	}
	for _, r := range old {
		r.awaitGracefulExit()
	}

	tr.awaitWrites(tr.replicas)
	tr.awaitWhole()
	tr.load.Stop()
	must(t, CheckFence(tr.readReports(tr.replicas[0])))
	must(t, CheckHistory(slices.Concat(oldLoad.Calls(), tr.load.Calls())))
}

// No directory survives. The survivor was part of the last quorum, so its backup has every acknowledged write.
func TestQuorumIsRestoredFromALocalBackup(t *testing.T) {
	requireTrial(t)
	kv := filepath.Join(t.TempDir(), "kv")
	runIn(t, "../../..", "go", "build", "-ldflags=-w", "-o", kv, "./examples/kv")

	tr := startTrial(t, buildService(t))
	leader := tr.storeLeader()
	followers := tr.othersThan(leader)
	survivor, restored := followers[0], followers[1]

	restored.kill()
	tr.awaitTakeover(restored)
	leader.kill()
	Await(t, "the advice", func() error {
		if !strings.Contains(survivor.readLog(), "kv backup -local") {
			return errors.New("the log does not have it")
		}
		return nil
	})

	runIn(t, survivor.Home, "cp", kv, ".")
	survivor.runKV("backup -local -secret-file secret -server " + survivor.Addr.String() + ":7000 last.backup")
	survivor.kill()
	for _, r := range tr.replicas {
		must(t, os.RemoveAll(r.Path("/var/lib/tickets")))
	}

	runIn(t, survivor.Home, "cp", "kv", "last.backup", restored.Home)
	restored.runKV("restore -dir /var/lib/tickets -name " + restored.Name + " last.backup")
	for _, r := range tr.replicas {
		r.start()
	}

	tr.awaitWhole()
	tr.awaitWrites(tr.replicas)
	tr.jobLeader()
	must(t, CheckFence(tr.readReports(restored)))
	must(t, tr.finish())
}

func (r *replica) readLog() string {
	text, err := os.ReadFile(r.Log)
	must(r.t, err)
	return string(text)
}

func (r *replica) awaitGracefulExit() {
	err := r.process.Wait() // the program limits its own wait
	if err != nil || strings.Contains(r.readLog(), "stopped as a voter") {
		r.t.Fatalf("%s has not handed over, and has exited with %v", r.Name, err)
	}
}

// runKV expects the command to warn of what a backup without a quorum may lack.
func (r *replica) runKV(arguments string) {
	said, err := r.Run(r.t.Context(), nil, "./kv "+arguments)
	if err != nil || !strings.Contains(said, "may lack acknowledged writes") {
		r.t.Fatalf("kv %s: %v\n%s", arguments, err, said)
	}
}
