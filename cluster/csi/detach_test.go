package csi_test

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

func (l *lab) setForceDetach(rule string) {
	l.t.Helper()
	l.check(workload.CSIDrivers(l.n.Store).Put(l.ctx, driverName, workload.CSIDriver{ForceDetach: rule}))
}

// strandVolume cuts w1 off while it has the volume, and returns when the pod has left it.
func (l *lab) strandVolume() {
	l.t.Helper()
	l.putDatabase("w1")
	l.awaitDatabase("w1")

	l.putDatabase("w2")
	l.Partition("w1")
	l.await("the pod says why it waits", func() bool {
		return strings.Contains(l.pod("db-0").Message, "node w1 does not answer, and may still write")
	})
}

func (l *lab) expectVolumeAfter(wait time.Duration, node string) {
	l.t.Helper()
	time.Sleep(wait)
	if a := l.volume().Status.Attachment(node); a == nil || !a.Attached || a.Detaching {
		l.t.Fatalf("after %v the volume is not on %s: %+v", wait, node, l.volume().Status)
	}
}

func TestVolumeLeavesALostNodeAfterSixMinutes(t *testing.T) {
	scale.Gate(t)

	for _, mode := range []workload.AccessModes{workload.ReadWriteOnce, workload.ReadWriteOncePod} {
		simulate(t, withWorkers, func(l *lab) {
			l.check(l.n.Claims.Put(l.ctx, claimKey, workload.Claim{Size: 100, Modes: mode}))
			l.strandVolume()
			l.expectVolumeAfter(355*time.Second, "w1")
			l.expectVolumeAfter(20*time.Second, "w2")
		})
	}
}

func TestWaitForALostNodeBeginsWhenItsPodIsGone(t *testing.T) {
	scale.Gate(t)

	// Without a pause, the pod goes before its node is missed.
	for _, pause := range []time.Duration{0, 7 * time.Minute} {
		simulate(t, withWorkers, func(l *lab) {
			putPod := func(name, node string) {
				l.check(l.n.Pods.Put(l.ctx, "default/"+name, workload.Pod{
					Claims:       []string{"data-db-0"},
					NodeSelector: map[string]string{"kubernetes.io/hostname": node},
					StayOnNode:   true,
				}))
			}

			l.check(l.n.Claims.Put(l.ctx, claimKey, workload.Claim{Size: 100}))
			putPod("db-0", "w1")
			l.awaitDatabase("w1")
			l.Partition("w1")
			l.expectVolumeAfter(pause, "w1")

			l.check(l.n.Store.Delete(l.ctx, l.n.Pods.Prefix()+"default/db-0")) // by force
			putPod("next", "w2")
			l.expectVolumeAfter(355*time.Second, "w1")
			l.expectVolumeAfter(2*time.Minute, "w2")
		})
	}
}

func TestNextLeaderWaitsForALostNodeAnew(t *testing.T) {
	scale.Gate(t)

	simulate(t, withWorkers, func(l *lab) {
		l.strandVolume()
		l.expectVolumeAfter(3*time.Minute, "w1")

		l.check(nil, l.n.Close())
		restarted, err := l.Start("n1")
		l.check(nil, err)
		l.n = restarted

		l.expectVolumeAfter(355*time.Second, "w1")
		l.awaitDatabase("w2")
	})
}

func TestVolumeThatIsNeverForcedWaitsForTheOperator(t *testing.T) {
	scale.Gate(t)

	taint := func(i *cluster.NodeInfo) error {
		i.Taints = []scheduler.Taint{{Key: workload.TaintOutOfService, Effect: scheduler.NoExecute}}
		return nil
	}

	for name, release := range map[string]func(*lab){
		"out of service": func(l *lab) { l.check(l.n.Nodes.Update(l.ctx, "w1", taint)) },
		"deleted":        func(l *lab) { l.check(l.n.Nodes.Delete(l.ctx, "w1")) },
		"another rule":   func(l *lab) { l.setForceDetach("Immediate") },
		"back":           func(l *lab) { l.Heal() },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, withWorkers, func(l *lab) {
				l.setForceDetach("Never")
				l.strandVolume()
				l.expectVolumeAfter(7*time.Minute, "w1")

				release(l)
				l.expectVolumeAfter(time.Minute, "w2")
			})
		})
	}
}
