package scenarios

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func TestIdleServerWritesOnlyAtItsProbeInterval(t *testing.T) {
	scale.Gate(t)

	for _, interval := range []time.Duration{0, time.Second} {
		var storeDisk *disk.Disk
		configure := func(c *cluster.Config) {
			c.ProbeInterval = interval
			if c.Name == "n3" {
				c.Tune = func(p *cluster.Parts) { storeDisk = p.Store.FS.(*disk.Disk) }
			}
		}

		simulate(t, withWorkers(1, cluster.LocalConfig{Nodes: 3, Configure: configure}), func(s *simulation) {
			s.rollOut(s.Node("n1"), "default/web", webSet(4, "1"))
			time.Sleep(time.Minute)

			var changes atomic.Int64
			storeDisk.Intercept(func(op disk.Op) disk.Fault {
				if op.Kind.Changes() {
					changes.Add(1)
				}
				return disk.Fault{}
			})

			time.Sleep(2 * time.Minute)
			if (changes.Load() > 0) != (interval != 0) {
				s.t.Errorf("%d changes of the disk with a ProbeInterval of %v", changes.Load(), interval)
			}
		})
	}
}
