package csi_test

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func withWorkers(a *array) { a.servers, a.workers = []string{"n1"}, []string{"w1", "w2"} }

// putSecrets gives each use a Secret of its name.
func (l *lab) putSecrets() {
	parameters := map[string]string{}
	for _, use := range []string{
		"provisioner", "controller-publish", "controller-expand", "node-stage", "node-publish", "node-expand",
	} {
		parameters["csi.storage.k8s.io/"+use+"-secret-name"] = use
		parameters["csi.storage.k8s.io/"+use+"-secret-namespace"] = "default"
		l.check(l.n.Secrets.Put(l.ctx, "default/"+use, cluster.Secret{
			Data: map[string][]byte{"key": []byte(l.secret)},
		}))
	}

	l.check(l.n.StorageClasses.Update(l.ctx, "disks", func(c *workload.StorageClass) error {
		c.Parameters = parameters
		return nil
	}))
}

func TestPodMovesWithItsDataAmongWorkers(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) {
		withWorkers(a)
		a.secret, a.called = "open", func(node, method string) {
			a.require(node == "n1" || strings.HasPrefix(method, "Node"), "%s has called %s", node, method)
		}
	}, func(l *lab) {
		l.putSecrets()
		l.putDatabase("w1")
		l.awaitDatabase("w1")

		for worker, secret := range map[string]string{"w1": "default/provisioner", "w2": "default/node-stage"} {
			if _, err := l.Node(worker).Share.Secrets.Get(l.ctx, secret); err == nil {
				t.Errorf("%s has the Secret %s", worker, secret)
			}
		}

		l.resize(200)
		l.awaitSize(200)
		l.moveDatabase("n1")
		l.moveDatabase("w2")
		if l.countCalls("forced") > 0 {
			t.Error("the volume was detached while it was mounted")
		}

		l.putDatabase("w1")
		l.setForceDetach("Immediate")
		l.Partition("w2")
		l.awaitDatabase("w1")
		l.Heal()
		l.moveDatabase("w2")
		if l.readLog() != "w1 n1 w2 w1 w2 " || l.countCalls("forced") != 1 {
			t.Errorf("the volume has %q", l.readLog())
		}

		l.deleteAll()
	})
}

func TestDriverPerNodeOnWorkers(t *testing.T) {
	scale.Gate(t)

	for _, onlyOnWorkers := range []bool{false, true} {
		simulate(t, func(a *array) {
			withWorkers(a)
			a.perNode = true
			a.onlyOnWorkers = onlyOnWorkers
			a.secret = "open"
			a.zones = map[string]string{"n1": "0", "w1": "1", "w2": "2"}
		}, func(l *lab) {
			home := "w2"
			l.putSecrets()
			if onlyOnWorkers {
				l.check(l.n.StorageClasses.Update(l.ctx, "disks", func(c *workload.StorageClass) error {
					c.Immediate = true
					return nil
				}))
				l.check(l.n.Claims.Put(l.ctx, claimKey, workload.Claim{Size: 100}))
				l.await("the volume is made without a pod", func() bool { return l.volume().Handle != "" })
				home = l.volume().Node
			}

			l.putDatabase(home)
			l.awaitDatabase(home)
			l.resize(200)
			l.awaitSize(200)
			l.deleteAll()
		})
	}
}

func TestWorkerMountsAgainAfterARebootWithoutServers(t *testing.T) {
	simulate(t, func(a *array) { withWorkers(a); a.perNode = true }, func(l *lab) {
		l.putDatabase("w1")
		l.check(l.n.Sets.Delete(l.ctx, "default/db"))
		l.check(l.n.Claims.Put(l.ctx, claimKey, workload.Claim{Size: 100}))
		time.Sleep(10 * time.Second)
		l.check(l.n.Pods.Put(l.ctx, "default/db-0", workload.Pod{Claims: []string{"data-db-0"}}))
		l.awaitDatabase("w1")
		time.Sleep(10 * time.Second)
		before := l.readLog()
		l.check(0, l.Node("w1").Close())
		l.reboot("w1")
		l.Partition("w1")
		_, err := l.Start("w1")
		l.check(0, err)
		l.await("the pod runs again", func() bool { return l.readLog() == before+"w1 " })
	})
}

func TestVolumeThatMovedAmongWorkersAfterTheBackupIsNotMountedTwice(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) { withWorkers(a); a.storesOnDisk = true }, func(l *lab) {
		l.putDatabase("w1")
		l.awaitDatabase("w1")
		backup := l.backUp()
		l.moveDatabase("w2")
		l.restore(backup)
		l.open("w1")

		l.await("the pod waits for w2", func() bool {
			return strings.Contains(l.pod("db-0").Message, "waits for node w2")
		})

		l.open("w2")
		l.awaitDatabase("w1")
		l.deleteAll()
		if l.countCalls("forced") > 0 {
			t.Error("the volume was detached while it was mounted")
		}
	})
}
