package csi_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"google.golang.org/grpc/codes"
)

// claimAtOnce returns the volume of the first claim.
func (l *lab) claimAtOnce(parameters map[string]string, claims int) workload.PersistentVolume {
	class := workload.StorageClass{Provisioner: driverName, Immediate: true, Parameters: parameters}
	l.check(l.n.StorageClasses.Put(l.ctx, "now", class))
	for i := range claims {
		l.check(l.n.Claims.Put(l.ctx, fmt.Sprint("default/data-db-", i), workload.Claim{Class: "now", Size: 100}))
	}

	time.Sleep(time.Minute)
	return l.volume()
}

func TestClassMayHaveAllSecretsOfTheProvisioner(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) { a.secret = "open" }, func(l *lab) {
		l.check(l.n.Secrets.Put(l.ctx, "default/keys", state.Secret{Data: map[string][]byte{"key": []byte("open")}}))
		parameters := map[string]string{}
		for use, name := range map[string]string{"": "keys", "controller-modify-": "other", "node-expand-": "own"} {
			parameters["csi.storage.k8s.io/"+use+"secret-name"] = name
			parameters["csi.storage.k8s.io/"+use+"secret-namespace"] = "${pvc.namespace}"
		}

		v := l.claimAtOnce(parameters, 1)
		if v.Handle == "" || v.Secrets["node-stage"] != "default/keys" || v.Secrets["node-expand"] != "default/own" {
			t.Errorf("the claim has %+v", v)
		}
	})
}

func TestImmediateVolumesTakeTurnsAmongTheZones(t *testing.T) {
	scale.Gate(t)

	zones := map[string]string{"n1": "a", "n2": "b", "n3": "c", "n4": "c"}
	simulate(t, func(a *array) { a.zones = zones }, func(l *lab) {
		time.Sleep(5 * time.Second) // for all nodes' labels
		l.claimAtOnce(nil, 6)

		counts := map[string]int{}
		l.locked(func() {
			for _, d := range l.disks {
				counts[d.zone]++
			}
		})
		if got := fmt.Sprint(counts); got != "map[a:2 b:2 c:2]" {
			t.Errorf("the zones have %s", got)
		}
	})
}

func TestVolumeWithoutItsSecretGoesUnlessTheDriverWasCalled(t *testing.T) {
	scale.Gate(t)

	const key = "csi.storage.k8s.io/provisioner-secret-name"
	for _, wasCalled := range []bool{false, true} {
		simulate(t, nil, func(l *lab) {
			l.locked(func() { l.fault = func(string) (codes.Code, bool) { return codes.Unavailable, true } })
			if wasCalled {
				l.check(l.n.Secrets.Put(l.ctx, "default/keys", state.Secret{}))
			}

			v := l.claimAtOnce(map[string]string{key: "keys", key + "space": "default"}, 1)
			l.check(l.n.Secrets.Delete(l.ctx, "default/keys"))
			l.check(l.n.Claims.Delete(l.ctx, claimKey))
			time.Sleep(2 * time.Minute)

			if _, err := l.n.PersistentVolumes.Get(l.ctx, v.Name); (err == nil) != wasCalled {
				t.Errorf("after %d calls, reading the volume gives %v", l.countCalls("CreateVolume"), err)
			}
		})
	}
}
