package workload

import (
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

const resizedKey = "default/p"

type amounts = map[string]int64

func (l *upgradeLab) placeForResize(p Pod) {
	l.Helper()
	l.check(l.Pods.Put(l.Context(), resizedKey, p))
	l.check(l.Pods.Bind(l.Context(), scheduler.Placement{Pod: scheduler.ParseRef(resizedKey), Node: "n1"}))
}

func (l *upgradeLab) resizeMain(to ContainerSize) {
	l.Helper()
	l.check(l.Pods.Resize(l.Context(), resizedKey, Size{Containers: []ContainerSize{to}}))
}

func (l *upgradeLab) reportResize(report ResizeReport) {
	l.Helper()
	l.check(l.Pods.Report(l.Context(), l.getPod(resizedKey), func(s *PodStatus) { s.Resize.Report = report }))
}

func (l *upgradeLab) grantResize() {
	l.Helper()
	l.check(l.Pods.GrantResize(l.Context(), l.getPod(resizedKey)))
}

func TestAResizeHoldsTheGreaterRequestUntilItIsApplied(t *testing.T) {
	inUpgradeLab(t, "", "", func(l *upgradeLab) {
		expect := func(after string, own, counted int64) {
			l.Helper()
			p := l.getPod(resizedKey)
			if p.Requests["cpu"] != own || p.ForScheduler().Requests["cpu"] != counted || p.Status.Stop != "" {
				l.Fatalf("after %s: has %v, counts as %v, stop %q",
					after, p.Requests, p.ForScheduler().Requests, p.Status.Stop)
			}
		}

		l.placeForResize(Pod{Requests: amounts{"cpu": 100, "example.com/fuse": 1}})
		l.resizeMain(ContainerSize{Requests: amounts{"cpu": 500}})
		expect("the request", 100, 100)
		l.reportResize(ResizeReport{Seen: 1})
		expect("the node's consent", 100, 500)

		judged := l.getPod(resizedKey)
		l.resizeMain(ContainerSize{Requests: amounts{"cpu": 900}})
		l.check(l.Pods.GrantResize(l.Context(), judged))
		expect("the grant of an outdated request", 100, 100)
		l.grantResize()
		expect("the grant", 900, 900)

		l.resizeMain(ContainerSize{Requests: amounts{"cpu": 50}})
		l.grantResize()
		l.reportResize(ResizeReport{Applied: 2})
		expect("the grant to shrink", 50, 900)
		l.reportResize(ResizeReport{Applied: 3})
		expect("shrinking", 50, 50)

		l.resizeMain(ContainerSize{Requests: amounts{"cpu": 1 << 30}})
		l.check(l.Pods.Release(l.Context(), l.getPod(resizedKey), "a test"))
		expect("a move", 50, 50)
		if p := l.getPod(resizedKey); p.Status.Resize.Pending() || p.Requests["example.com/fuse"] != 1 {
			l.Errorf("after a move: %v, %+v", p.Requests, p.Status.Resize)
		}
	})
}

func TestPuttingAResizedPodAgainKeepsItsSize(t *testing.T) {
	read, _, err := PodFromManifest(json.RawMessage(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
		"spec": {"containers": [{"name": "c", "command": ["java", "-Xmx1"], "env": [{"name": "HEAP", "value": "1"}],
		"resources": {"limits": {"memory": "1Mi"}}}]}}`))
	if err != nil {
		t.Fatal(err)
	}

	plain := Pod{Command: read.Command, Env: read.Env, Limits: read.Limits}
	for _, written := range []Pod{plain, read} {
		inUpgradeLab(t, "", "", func(l *upgradeLab) {
			l.placeForResize(written)
			before := l.getPod(resizedKey)
			l.resizeMain(ContainerSize{
				Limits:  amounts{"memory": 2 << 20, "cpu": 10},
				Env:     map[string]string{"HEAP": "2"},
				Command: []string{"java", "-Xmx2"},
			})
			l.grantResize()

			l.check(l.Pods.Put(l.Context(), resizedKey, written))
			l.check(l.Pods.Put(l.Context(), resizedKey, *l.getPod(resizedKey)))
			p := l.getPod(resizedKey)
			if p.Status.Stop != "" || p.Limits["memory"] != 2<<20 || p.Env["HEAP"] != "2" || p.Command[1] != "-Xmx2" {
				l.Fatalf("after the same pod: %+v", p)
			}
			if !reflect.DeepEqual(keepWrittenPart(p.AsWritten()), keepWrittenPart(*before)) {
				l.Errorf("as written it is %+v, want %+v", p.AsWritten(), before)
			}

			changed := written
			changed.WorkDir = "/elsewhere"
			l.check(l.Pods.Put(l.Context(), resizedKey, changed))
			p = l.getPod(resizedKey)
			if p.Status.Stop != Move || p.Status.Resize != nil || p.Limits["memory"] != 1<<20 {
				l.Errorf("after another pod: %+v", p)
			}
		})
	}
}

func TestAPodsRequestsFollowThoseOfItsContainers(t *testing.T) {
	inUpgradeLab(t, "", "", func(l *upgradeLab) {
		l.placeForResize(Pod{
			Requests:   amounts{"cpu": 60},
			Init:       []Container{{Name: "side", Sidecar: true, Requests: amounts{"cpu": 10}}, {Name: "once"}},
			Containers: []Container{{Name: "other", Requests: amounts{"cpu": 20}}},
		})

		l.resizeMain(ContainerSize{Name: "other", Requests: amounts{"cpu": 25, "memory": 7}})
		l.resizeMain(ContainerSize{Name: "side", Requests: amounts{"cpu": 11}})
		l.grantResize()
		p := l.getPod(resizedKey)
		main, _ := p.FindContainer("")
		if !maps.Equal(p.Requests, amounts{"cpu": 66, "memory": 7}) || main.Requests["cpu"] != 30 {
			l.Errorf("the pod requests %v, and its main container %v", p.Requests, main.Requests)
		}
	})
}

func TestAnInvalidResizeNamesItsField(t *testing.T) {
	inUpgradeLab(t, "", "", func(l *upgradeLab) {
		l.placeForResize(Pod{Restart: Never, Requests: amounts{"cpu": 10}, Limits: amounts{"cpu": 20}})
		for field, to := range map[string]ContainerSize{
			"containers[0].name":           {Name: "nobody"},
			"containers[0].requests[pids]": {Requests: amounts{"pids": 1}},
			"containers[0].requests[cpu]":  {Requests: amounts{"cpu": -1}},
			"containers[0].limits[cpu]":    {Limits: amounts{"cpu": 0}},
			"containers[0].env":            {Env: map[string]string{"NEW": "1"}},
			"containers[0].command":        {Command: []string{"sh"}},
			"limits[cpu]":                  {Requests: amounts{"cpu": 21}},
			"restartOnResize":              {RestartOnResize: []string{"cpu"}},
		} {
			_, err := l.Pods.Resize(l.Context(), resizedKey, Size{Containers: []ContainerSize{to}})
			if err == nil || !strings.Contains(err.Error(), field) || l.getPod(resizedKey).Status.Resize != nil {
				l.Errorf("%s: %v", field, err)
			}
		}

		l.check(l.Pods.Delete(l.Context(), resizedKey))
		if _, err := l.Pods.Resize(l.Context(), resizedKey, Size{}); !errors.Is(err, raftstore.ErrConflict) {
			l.Errorf("a pod that is being deleted: %v", err)
		}
	})
}

func TestResizePolicyAndCertificatesAreReadAndExported(t *testing.T) {
	manifest := json.RawMessage(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {
		"containers": [{"name": "c", "image": "web", "resizePolicy": [
			{"resourceName": "cpu", "restartPolicy": "NotRequired"},
			{"resourceName": "memory", "restartPolicy": "RestartContainer"}]}],
		"volumes": [{"name": "v", "projected": {"sources": [{"podCertificate": {"signerName": "example.com/mesh",
			"keyType": "ED25519", "maxExpirationSeconds": 3600, "keyPath": "k", "certificateChainPath": "c",
			"userAnnotations": {"example.com/a": "b"}}}]}}]}}`)

	p, unread, err := Runtime{Containers: true, Tokens: true}.ReadPod(manifest)
	if err != nil || len(unread) > 0 || !slices.Equal(p.RestartOnResize, []string{"memory"}) ||
		len(p.API.Certificates) != 1 {
		t.Fatalf("read %+v, left %v: %v", p, unread, err)
	}

	again, _, err := PodFromManifest(PodToManifest(p))
	if err != nil || !reflect.DeepEqual(again.API, p.API) || !slices.Equal(again.RestartOnResize, p.RestartOnResize) {
		t.Errorf("read back %+v: %v", again, err)
	}

	for field, spoil := range map[string]func(*PodCertificate){
		".volume":      func(c *PodCertificate) { c.Volume = "none" },
		".signer":      func(c *PodCertificate) { c.Signer = "mesh" },
		".keyType":     func(c *PodCertificate) { c.KeyType = "RSA512" },
		".maxLifetime": func(c *PodCertificate) { c.Signer, c.MaxLifetime = "kubernetes.io/a", 25*c.MaxLifetime },
		".annotations": func(c *PodCertificate) { c.Annotations = map[string]string{"plain": ""} },
		".keyPath":     func(c *PodCertificate) { c.KeyPath = "../k" },
		"has the path": func(c *PodCertificate) { c.KeyPath = "./c" },
		"at least one": func(c *PodCertificate) { c.KeyPath, c.ChainPath = "", "" },
	} {
		spoilt := p
		spoilt.API.Certificates = slices.Clone(p.API.Certificates)
		spoil(&spoilt.API.Certificates[0])
		if err := spoilt.Validate(); err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("%s: %v", field, err)
		}
	}
}
