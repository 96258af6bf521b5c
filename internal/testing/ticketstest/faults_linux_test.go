package ticketstest

import (
	"errors"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// A fault begins and ends within its function. Where the other replicas must take over, it lasts until they have.
type fault func(tr *trial, victim *replica)

var faults = map[string]fault{
	"kill -9":                        killOne,
	"kill -9 of all":                 killAll,
	"a pause":                        pauseProcess,
	"a pause that no clock shows":    pauseWithClock,
	"a pause before the job's write": pauseBeforeWrite,
	"a partition":                    isolate,
	"no packet arrives":              dropIncoming,
	"no packet leaves":               dropOutgoing,
	"one link is cut":                cutOneLink,
	"the wall clock jumps ahead":     jumpClock(unix.CLOCK_REALTIME, 400*24*time.Hour),
	"the wall clock jumps back":      jumpClock(unix.CLOCK_REALTIME, -900*24*time.Hour),
	"the monotonic clock jumps":      jumpClock(unix.CLOCK_MONOTONIC, time.Hour),
	"a power cut":                    cutPowerOfOne,
	"a power cut of all":             cutPowerOfAll,
}

// The clients reach each replica during a partition.
const (
	fromReplicas = "ip saddr 10.0.0.1-10.0.0.3"
	toReplicas   = "ip daddr 10.0.0.1-10.0.0.3"
)

func killOne(tr *trial, victim *replica) {
	victim.kill()
	tr.awaitTakeover(victim)
	victim.start()
}

func killAll(tr *trial, victim *replica) {
	victim.kill()
	for _, r := range tr.othersThan(victim) {
		r.kill()
	}

	for _, r := range tr.replicas {
		r.start()
	}
}

func pauseProcess(tr *trial, victim *replica) {
	victim.pause()
	tr.awaitTakeover(victim)
	victim.resume()
}

// pauseWithClock is what a suspended machine goes through. The victim wakes in the belief that its lease still runs.
func pauseWithClock(tr *trial, victim *replica) {
	victim.pause()
	began := time.Now()
	tr.awaitTakeover(victim)

	victim.shiftClock(unix.CLOCK_MONOTONIC, -time.Since(began))
	victim.resume()
	victim.awaitShiftedClock(unix.CLOCK_MONOTONIC)
}

// pauseBeforeWrite makes an old leader of the job write, so that only the fence stands in the way. It goes on until it
// has hit a follower of the store, since the write of the store's own old leader is lost with that leader's term.
func pauseBeforeWrite(tr *trial, _ *replica) {
	for {
		storeLeader := tr.storeLeader()
		victim := catchJobBeforeWrite(tr)
		pauseWithClock(tr, victim)
		if victim != storeLeader {
			return
		}
	}
}

// catchJobBeforeWrite returns the replica that testdata/pause.go has paused.
func catchJobBeforeWrite(tr *trial) (victim *replica) {
	must(tr.t, os.WriteFile(filepath.Join(tr.replicas[0].Home, "../pause"), nil, 0o600))

	Await(tr.t, "the job's next write", func() error {
		for _, victim = range tr.replicas {
			if err := os.Remove(filepath.Join(victim.Home, "paused")); err == nil {
				return nil
			}
		}
		return errors.New("no replica has paused")
	})

	victim.awaitPaused()
	return victim
}

func isolate(tr *trial, victim *replica) {
	victim.dropPackets("input", fromReplicas)
	dropOutgoing(tr, victim)
}

func dropIncoming(tr *trial, victim *replica) {
	victim.dropPackets("input", fromReplicas)
	tr.awaitTakeover(victim)
	victim.stopDropping()
}

func dropOutgoing(tr *trial, victim *replica) {
	victim.dropPackets("output", toReplicas)
	tr.awaitTakeover(victim)
	victim.stopDropping()
}

// cutOneLink leaves one replica that reaches both others. The link is one of the store's leader, since followers need
// not talk to each other.
func cutOneLink(tr *trial, victim *replica) {
	peer := tr.storeLeader()
	if peer == victim {
		peer = tr.othersThan(victim)[0]
	}

	victim.dropPackets("input", "ip saddr "+peer.Addr.String())
	victim.dropPackets("output", "ip daddr "+peer.Addr.String())
	time.Sleep(5 * time.Second) // several timeouts for an election

	for _, r := range tr.othersThan(victim) {
		if r != peer {
			tr.load.AwaitWrites(tr.t, r.client.addr)
		}
	}
	victim.stopDropping()
}

// jumpClock leaves the clock wrong for the later faults.
func jumpClock(id int32, by time.Duration) fault {
	return func(_ *trial, victim *replica) {
		victim.shiftClock(id, by)
		victim.awaitShiftedClock(id)
	}
}

func cutPowerOfOne(tr *trial, victim *replica) {
	victim.cutPower()
	tr.awaitTakeover(victim)
	victim.restorePower()
}

// cutPowerOfAll brings the victim back last, so the other two disks must have all that was acknowledged.
func cutPowerOfAll(tr *trial, victim *replica) {
	// A store notices if its whole log is gone. The danger is a log that lacks only its end.
	for _, r := range tr.replicas {
		r.writeBackCache()
	}
	tr.awaitWrites(tr.replicas)

	// The machines go one by one, and none may use that time to sync.
	for _, r := range tr.replicas {
		must(tr.t, r.process.Signal(unix.SIGSTOP))
	}
	for _, r := range tr.replicas {
		r.cutPower()
	}

	for _, r := range tr.othersThan(victim) {
		r.restorePower()
	}
	tr.awaitTakeover(victim)
	victim.restorePower()
}
