package csi_test

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/csi"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestVolumeIsMountedAgainAfterAStop(t *testing.T) {
	scale.Gate(t)

	simulate(t, nil, func(l *lab) {
		l.putDatabase("n4")
		l.awaitDatabase("n4")
		l.check(0, l.Node("n4").Close())
		l.check(0, csi.Uninstall("", l.Node("n4").Config().Dir))
		l.loseMounts("n4")

		l.open("n4")
		l.await("the pod runs again", func() bool { return l.readLog() == "n4 n4 " })
		l.deleteAll()
	})
}

func TestShutdownLeavesAHungUnmountToTheNextStart(t *testing.T) {
	scale.Gate(t)

	for _, hangsBefore := range []bool{false, true} {
		simulate(t, nil, func(l *lab) {
			l.putDatabase("n4")
			l.awaitDatabase("n4")
			l.locked(func() { l.hangs = "NodeUnpublishVolume" })
			if hangsBefore {
				l.putDatabase("n3")
				l.check(l.n.Pods.Delete(l.ctx, "default/db-0"))
				time.Sleep(time.Second)
			}

			began := time.Now()
			err := l.Node("n4").Shutdown(l.ctx)
			if took := time.Since(began); err == nil || took > 15*time.Second {
				t.Errorf("after %v, Shutdown returns %v", took, err)
			}

			l.locked(func() { l.hangs = "" })
			l.open("n4")
			want := "n4 n4 " // it is still placed there
			if hangsBefore {
				want = "n4 n3 "
			}
			l.await("the pod runs again", func() bool { return l.readLog() == want })

			l.deleteAll()
			if l.countCalls("forced") > 0 {
				t.Error("the volume was detached while it was mounted")
			}
		})
	}
}
