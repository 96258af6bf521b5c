package scenarios

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

var forARestart stopFunc = (*raftstore.Store).Shutdown

// stopPromptly is stop with a limit for the time.
func (d *deployment) stopPromptly(how stopFunc, names ...string) {
	d.t.Helper()
	began := time.Now()
	d.stop(how, names...)
	if took := time.Since(began); took > 5*time.Second {
		d.t.Errorf("stopping %v took %v", names, took)
	}
}

func TestStopWaitsUntilALeaderHasHeardIt(t *testing.T) {
	deploy(t, 3, func(d *deployment) {
		old := d.Follower().Stats().Name
		d.Partition([]string{old})
		time.AfterFunc(8*time.Second, d.Heal)

		d.expectStop(old, nil, 8*time.Second, 15*time.Second)
		d.grow(1)
		time.Sleep(30 * time.Second)
		d.expectVoters(3)
	})
}

func TestAllReplicasStopPromptly(t *testing.T) {
	scale.Gate(t)

	for _, size := range []struct{ voters, standbys int }{{1, 0}, {1, 1}, {2, 0}, {3, 0}, {3, 1}, {5, 0}, {5, 1}} {
		all := size.voters + size.standbys
		for mix, isGraceful := range map[string]func(turn int) bool{
			"Shutdown":               func(int) bool { return false },
			"GracefulStop":           func(int) bool { return true },
			"Shutdown for the first": func(turn int) bool { return turn > 0 },
			"Shutdown but the last":  func(turn int) bool { return turn == all-1 },
		} {
			for _, order := range []string{"together", "voters first", "standbys first"} {
				t.Run(fmt.Sprint(size, "/", mix, "/", order), func(t *testing.T) {
					deploy(t, size.voters, func(d *deployment) {
						d.grow(size.standbys)
						d.stopAll(order, isGraceful)
					}, withVoters(size.voters+1-size.voters%2))
				})
			}
		}
	}
}

func (d *deployment) stopAll(order string, isGraceful func(turn int) bool) {
	names := d.running()
	if order == "standbys first" {
		slices.Reverse(names)
	}

	stop := func(s *raftstore.Store, ctx context.Context) error {
		if isGraceful(slices.Index(names, s.Stats().Name)) {
			return s.GracefulStop(ctx)
		}
		return s.Shutdown(ctx)
	}

	if order == "together" {
		d.stopPromptly(stop, names...)
		return
	}
	for _, name := range names {
		d.stopPromptly(stop, name)
		time.Sleep(10 * time.Second)
	}
}

func TestStopOfAVoterIsRemembered(t *testing.T) {
	scale.Gate(t)

	for _, how := range []stopFunc{gracefully, forARestart} {
		deploy(t, 3, func(d *deployment) {
			d.stop(how, "n0")
			time.Sleep(11 * time.Minute) // other statuses are forgotten by then
			d.stopPromptly(how, "n1")
			d.stopPromptly(gracefully, "n2")
		})
	}
}

func TestRestartVoidsAShutdown(t *testing.T) {
	scale.Gate(t)

	deploy(t, 3, func(d *deployment) {
		for _, name := range []string{"n0", "n1"} {
			d.stop(forARestart, name)
			d.Restart(name)
			d.awaitReady()
		}

		time.Sleep(10 * time.Second)
		d.Partition([]string{"n2"})
		d.expectStop("n2", raftstore.ErrNoLeader, time.Minute, longestStop)
	})
}
