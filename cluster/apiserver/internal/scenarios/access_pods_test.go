package scenarios

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/podtoken"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// tokenRun is a run of a pod, which ends when it is told to.
type tokenRun struct {
	cluster.Running
	end context.CancelFunc
}

func (r tokenRun) read(volume, name string) string {
	data, _ := os.ReadFile(filepath.Join(r.VolumeDir(volume), name))
	return string(data)
}

func withPodTokens(
	t *testing.T, local cluster.LocalConfig, test func(t *testing.T, l accessLab, next func() tokenRun),
) {
	synctest.Test(t, func(t *testing.T) {
		runs := make(chan tokenRun, 100)
		local.Node.Addons = []cluster.Addon{podtoken.Addon()}
		local.Node.Run = func(ctx context.Context, r cluster.Running) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			if ctx.Err() == nil {
				runs <- tokenRun{r, cancel}
			}
			<-ctx.Done()
			return nil
		}

		l := accessLab{Cluster: servertest.Start(t, servertest.Config{Cluster: local})}
		test(t, l, func() (r tokenRun) {
			t.Helper()
			select {
			case r = <-runs:
			case <-time.After(time.Minute):
				t.Fatal("no pod starts: ", l.Get("/api/v1/pods").Body)
			}
			return r
		})
	})
}

func TestAccessOfPodsIsRenewed(t *testing.T) {
	scale.Gate(t)

	withPodTokens(t, cluster.LocalConfig{Node: cluster.Config{Failover: 30 * time.Second}},
		func(t *testing.T, l accessLab, next func() tokenRun) {
			const pods, user = "/api/v1/namespaces/default/pods", "system:serviceaccount:default:default"
			ca, err := l.Server.CA(t.Context())
			l.check(err)
			l.Do("POST", accessMaps, "{metadata: {name: m}, data: {a: old}}")
			l.Do("POST", "/apis/certificates.k8s.io/v1/clustertrustbundles",
				fmt.Sprintf("{metadata: {name: b}, spec: {trustBundle: %q}}", ca))
			pod := l.Do("POST", pods, `{metadata: {name: p}, spec: {containers: [{name: c, image: i}], volumes: [{name: v, projected: {sources: [
 {serviceAccountToken: {path: t, audience: vault, expirationSeconds: 600}}, {configMap: {name: m}}, {clusterTrustBundle: {name: b, path: b}}]}}]}}`)
			r := next()
			expectUser(user, withBearer(l.Client, r.read(podtoken.Volume, "token")))

			host := l.Get("/api/v1/namespaces/default/services/kubernetes").At("spec.clusterIP")
			if len(r.Mounts) != 1 || r.Env["KUBERNETES_SERVICE_HOST"] != host ||
				r.read(podtoken.Volume, "ca.crt") != string(ca) || r.read("v", "b") != string(ca) {
				t.Errorf("it runs as %+v", r.Pod)
			}

			l.Do("MERGE", accessMaps+"/m", "data: {a: new}")
			time.Sleep(11 * time.Minute)
			review := l.Do("POST", accessTokens, "spec: {audiences: [vault], token: "+r.read("v", "t")+"}")

			extra := review.At("status.user.extra")
			if r.read("v", "a") != "new" || !strings.Contains(extra, pod.At("metadata.uid")) ||
				!strings.Contains(extra, l.Get("/api/v1/nodes/n1").At("metadata.uid")) {
				t.Error(r.read("v", "a"), review.Body)
			}

			l.check(l.Server.RotateAuthority(t.Context()))
			time.Sleep(time.Minute)
			expectUser(user, withBearer(l.Client, r.read(podtoken.Volume, "token")))

			l.Refused(403, "not found",
				"POST", pods,
				"{metadata: {name: q}, spec: {serviceAccountName: shy, containers: [{name: c, image: i}]}}")
			l.Do("POST", accessAccounts, "{metadata: {name: shy}, automountServiceAccountToken: false}")

			for spec, mounts := range map[string]int{
				"automountServiceAccountToken: false":                         0,
				"serviceAccountName: shy":                                     0,
				"serviceAccountName: shy, automountServiceAccountToken: true": 1,
			} {
				l.Do("POST", "/apis/batch/v1/namespaces/default/jobs",
					"{metadata: {generateName: j}, spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: i}], "+spec+"}}}}")
				if r := next(); len(r.Mounts) != mounts || min(len(r.VolumeDirs), 1) != mounts {
					t.Errorf("with %s it has %v", spec, r.VolumeDirs)
				}
			}
		})
}

func TestAccessOfAWorkerIsOnlyForItsPods(t *testing.T) {
	scale.Gate(t)

	withPodTokens(t, cluster.LocalConfig{Workers: 2}, func(t *testing.T, l accessLab, next func() tokenRun) {
		const user = "system:serviceaccount:shop:default"
		_, err := l.Node("n1").Pods.Put(t.Context(), "shop/p", workload.Pod{
			StayOnNode:   true,
			NodeSelector: clusterparts.Labels{"kubernetes.io/hostname": "w1"},
		})
		l.check(err)

		r := next()
		for worker, isOwn := range map[string]bool{"w1": true, "w2": false} {
			c, err := l.Node(worker).DialAddon(t.Context(), "", "podtoken")
			l.check(err)
			fmt.Fprintf(c, `{"pod":"shop/p","placement":%d}`, r.Status.Placement)
			answer, _ := io.ReadAll(c)
			c.Close()
			if bytes.Contains(answer, []byte(`"tokens"`)) != isOwn {
				t.Errorf("%s gets %s", worker, answer)
			}

			if _, err := l.Node(worker).KV.Get(t.Context(), pki.StoreKey); !errors.Is(err, raftstore.ErrDenied) {
				t.Errorf("reading the authority: %v", err)
			}
		}

		l.Partition("w1")
		r.end()
		expectUser(user, withBearer(l.Client, next().read(podtoken.Volume, "token")))

		l.check(l.Node("w1").Close())
		l.check(os.RemoveAll(r.VolumeDir(podtoken.Volume))) // as a reboot does
		_, err = l.Start("w1")
		l.check(err)

		r = next()
		if r.read(podtoken.Volume, "namespace") != "shop" || r.read(podtoken.Volume, "token") != "" ||
			r.Env["KUBERNETES_SERVICE_PORT"] != "443" {
			t.Errorf("after a reboot it runs as %+v", r.Pod)
		}

		l.Heal()
		time.Sleep(time.Minute)
		expectUser(user, withBearer(l.Client, r.read(podtoken.Volume, "token")))

		l.Do("DELETE", "/api/v1/namespaces/shop/pods/p", "")
		l.Await("/api/v1/namespaces/shop/pods/p", "code", "404")
		if _, err := os.Stat(r.VolumeDir(podtoken.Volume)); err == nil {
			t.Error("its token stays on the node")
		}
	})
}
