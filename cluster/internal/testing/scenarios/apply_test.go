package scenarios

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (s *simulation) applyText(n *cluster.Node, text string) []state.Applied {
	s.t.Helper()
	_, applied, err := n.Apply(s.ctx, []byte(text))
	check(s.t, err)
	return applied
}

func (s *simulation) awaitManifest(n *cluster.Node, key string) workload.Status {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 5*time.Minute)
	defer cancel()
	return must(n.Manifests.Wait(ctx, key))(s.t)
}

// dumpRows returns the store's values below a prefix.
func (s *simulation) dumpRows(n *cluster.Node, prefix string) map[string]string {
	rows := map[string]string{}
	for kv, err := range n.Store.Range(s.ctx, raftstore.Range{Prefix: workload.Prefix + prefix}) {
		check(s.t, err)
		rows[kv.Key] = string(kv.Value)
	}
	return rows
}

func finishJobsAndServe(ctx context.Context, r cluster.Running) error {
	if r.Origin.Kind == workload.Job {
		return nil
	}
	return servePodName(ctx, r)
}

func TestApplyRunsAShopAndDeleteRemovesIt(t *testing.T) {
	scale.Gate(t)

	shop := string(must(os.ReadFile("testdata/shop.yaml"))(t))
	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: finishJobsAndServe}}, func(s *simulation) {
		n := s.Nodes()[1]
		var got []string
		replicas := map[string]int{}
		for _, o := range s.applyText(n, shop) {
			got = append(got, strings.Join(append([]string{o.Key}, o.Unread...), " "))
			if strings.HasPrefix(o.Key, o.Kind) {
				replicas[o.Kind] = s.awaitManifest(n, o.Key).Replicas
			}
		}

		want := []string{
			"shop", "Deployment/shop/web spec.template.spec.containers[1] spec.template.spec.securityContext",
			"shop/web", "shop/web",
			"HorizontalPodAutoscaler/shop/web", "StatefulSet/shop/db spec.template.spec.containers[0].volumeMounts",
			"DaemonSet/shop/logs",
			"ReplicaSet/shop/cache", "Job/shop/migrate", "CronJob/shop/report", "shop/notes",
			"shop/shell spec.containers[0].tty",
			"shop/bank-1", "shop/db", "no-guests",
		}
		if !slices.Equal(got, want) {
			t.Errorf("applied %q", got)
		}

		if replicas["Deployment"] != 3 || replicas["StatefulSet"] != 2 || replicas["DaemonSet"] != 3 ||
			replicas["ReplicaSet"] != 1 {
			t.Errorf("replicas: %v", replicas)
		}

		s.within(time.Minute, "the service answers", func() bool {
			name, _ := fetchName(s.ctx, n.Dialer, "web.shop:80")
			return strings.HasPrefix(name, "web-")
		})

		s.within(3*time.Minute, "the cron job has run", func() bool {
			return must(n.Manifests.Status(s.ctx, "CronJob/shop/report"))(t).Succeeded == 1
		})

		if p := s.pod(n, "shop/shell"); p.Status.Node != "n2" || !p.Status.Ready {
			t.Errorf("the pod: %+v", p.Status)
		}

		row := must(n.Manifests.Get(s.ctx, "Deployment/shop/web"))(t)
		if !strings.Contains(string(row.Value), `"runAsNonRoot":true`) {
			t.Errorf("an unread field is gone from %s", row.Value)
		}

		if o := must(must(n.Kind("Pod"))(t).Get(s.ctx, "shop", "shell"))(t); !strings.Contains(string(o.Written),
			`"tty":true`) {
			t.Errorf("the running pod reads back as %s", o.Written)
		}

		before, stored := s.startsByPod(), s.dumpRows(n, "manifests/")
		for name, saved := range map[string]string{
			"again":  shop,
			"BOM":    "\ufeff" + shop,
			"CRLF":   strings.ReplaceAll(shop, "\n", "\r\n"),
			"UTF-16": encodeUTF16("\ufeff" + shop),
		} {
			s.applyText(n, saved)
			if !reflect.DeepEqual(s.dumpRows(n, "manifests/"), stored) {
				t.Errorf("%s: the rows have changed", name)
			}
		}

		time.Sleep(10 * time.Second)
		if !reflect.DeepEqual(s.startsByPod(), before) {
			t.Errorf("the same manifests started pods: %v, before %v", s.startsByPod(), before)
		}

		for range 2 {
			_, deleted, err := n.Delete(s.ctx, []byte(shop))
			check(t, err)
			if len(deleted) != len(want) {
				t.Errorf("deleted %v", deleted)
			}
		}

		s.within(2*time.Minute, "all is gone but the StatefulSet's claims", func() bool {
			return s.countPods(n) == 0 && len(s.dumpRows(n, "claims/")) == 2
		})

		for _, prefix := range strings.Fields(
			"manifests/ sets/ budgets/ services/shop/ slices/ namespaces/ policies/ clusterpolicies/ objects/",
		) {
			if rows := s.dumpRows(n, prefix); len(rows) > 0 {
				t.Errorf("left: %v", rows)
			}
		}
	})
}

func TestTablesWithoutANodeUseTheClustersRanges(t *testing.T) {
	ranges := netip.MustParsePrefix("127.97.0.0/24")
	simulate(t, cluster.LocalConfig{
		Nodes: 1,
		Node:  cluster.Config{PodNetwork: cluster.PodNetwork{Services: []netip.Prefix{ranges}}},
	}, func(s *simulation) {
		tables := state.NewTables(state.Config{Store: s.Nodes()[0].Store})
		_, applied, err := tables.Apply(s.ctx, []byte(deploymentText("web", 1, "web:1")+
			"{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}"))
		check(t, err)
		if status := must(tables.Manifests.Wait(s.ctx, applied[0].Key))(t); status.Available != 1 {
			t.Errorf("%+v", status)
		}
		if vips := must(tables.Services.Get(s.ctx, "default/web"))(t).Value.VIPs; !ranges.Contains(vips[0]) {
			t.Errorf("the service has %v", vips)
		}
	})
}

func encodeUTF16(text string) string {
	data, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(text)))
	return string(data)
}

func deploymentText(name string, replicas int, image string) string {
	return fmt.Sprintf(`
apiVersion: apps/v1
kind: Deployment
metadata: {name: %s}
spec:
  replicas: %d
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: web, image: %s, resources: {requests: {cpu: 10m}}}]
---
`, name, replicas, image)
}

func TestApplyWritesAllOrNothing(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		n, good := s.Nodes()[0], deploymentText("web", 1, "web:1")
		const job = "{apiVersion: batch/v1, kind: Job, metadata: {name: j}, spec: {template: {spec: {restartPolicy: Never, containers: [{name: %s}]}}}}"
		s.applyText(n, fmt.Sprintf(job, "a"))
		before := s.dumpRows(n, "manifests/")

		for text, want := range map[string]string{
			"# nothing\n": "manifests: must have at least one object",
			good + "apiVersion: v1\nkind: Binding\nmetadata: {name: c}": `manifests:13: kind: is "Binding"; must be one of`,
			good + "kind: [":                          "manifests:13: yaml: line 13",
			good + "apiVersion: v1\nkind: Pod":        "manifests:13: Pod: metadata.name: is required",
			good + deploymentText("api", -1, "api:1"): "manifests:14: Deployment default/api: spec.replicas: is -1",
			good + fmt.Sprintf(job, "b"):              "manifests:13: Job default/j: spec.template: ",
			good + "{apiVersion: v1, kind: Service, metadata: {name: s}, spec: {prots: []}}": "manifests:13: Service default/s: spec.prots: unknown field",
		} {
			_, applied, err := n.Apply(s.ctx, []byte(text))
			_, typed := errors.AsType[*clusterparts.FieldError](err)
			if !typed || !strings.Contains(err.Error(), want) || applied != nil {
				t.Errorf("%v\nwant a FieldError with %s", err, want)
			}
		}

		for _, size := range []struct{ objects, padding int }{{2100, 1}, {16, 200_000}} {
			text := good
			for i := range size.objects {
				text += fmt.Sprintf(`{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"n%d"}}`+"\n---\n", i)
				if size.padding > 1 {
					text += strings.Replace(deploymentText(fmt.Sprint("d", i), 0, "d"),
						"spec:", "status: {note: "+strings.Repeat("x", size.padding)+"}\nspec:", 1)
				}
			}

			_, _, err := n.Apply(s.ctx, []byte(text))
			if !errors.Is(err, raftstore.ErrTooLarge) || !strings.Contains(err.Error(), "none was written") {
				t.Errorf("%+v: %v", size, err)
			}
		}

		if after := s.dumpRows(n, "manifests/"); !reflect.DeepEqual(after, before) {
			t.Errorf("a refused Apply has written %v", after)
		}
	})
}

func TestApplySkipsWhatAGivenControllerMakes(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		const pod = `{apiVersion: v1, kind: Pod, spec: {containers: [{name: c}]},
  metadata: {name: %s, ownerReferences: [{kind: Deployment, name: %s, controller: true}]}}` + "\n---\n"
		n := s.Nodes()[0]

		applied := s.applyText(n,
			fmt.Sprintf(pod, "made", "web")+fmt.Sprintf(pod, "orphan", "other")+deploymentText("web", 1, "web:1"))
		if !applied[0].Skipped || applied[1].Skipped ||
			!slices.Equal(applied[1].Unread, []string{"metadata.ownerReferences"}) {
			t.Errorf("applied %+v", applied)
		}

		s.awaitManifest(n, applied[2].Key)
		if s.countPods(n) != 2 {
			t.Errorf("%d pods", s.countPods(n))
		}
	})
}

func TestManifestRowsCheckTheirKeysAndRollBack(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		n, key := s.Nodes()[0], "Deployment/default/web"
		s.applyText(n, deploymentText("web", 1, "web:1"))
		s.awaitManifest(n, key)

		first := must(n.Manifests.Get(s.ctx, key))(t).Value
		for _, wrong := range []string{
			"default/web", "Deployment/shop/web", "StatefulSet/default/web", "HorizontalPodAutoscaler/default/web",
		} {
			_, err := n.Manifests.Put(s.ctx, wrong, first)
			if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != "key" {
				t.Errorf("%s: %v", wrong, err)
			}
		}

		// Only an unread field of the template changes.
		s.applyText(n, deploymentText("web", 2, "web:1, laterField: true"))
		if status := s.awaitManifest(n, key); len(status.Templates) != 2 || len(status.Unread) != 1 {
			t.Errorf("after the change: %+v", status)
		}

		must(n.Manifests.Rollback(s.ctx, key, 0))(t)
		want := json.RawMessage(strings.Replace(string(first), `"replicas":1`, `"replicas":2`, 1))
		if got := must(n.Manifests.Get(s.ctx, key))(t).Value; string(got) != string(want) {
			t.Errorf("rolled back to\n%s, want\n%s", got, want)
		}
		if status := s.awaitManifest(n, key); status.Available != 2 || status.Unread != nil {
			t.Errorf("after the rollback: %+v", status)
		}
	})
}

func TestAutoscalerManifestScalesItsTarget(t *testing.T) {
	scale.Gate(t)

	const autoscaler = `{apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, metadata: {name: any},
  spec: {scaleTargetRef: {kind: Deployment, name: web}, minReplicas: 2, maxReplicas: 9, targetCPUUtilizationPercentage: 50}}`
	web := deploymentText("web", 1, "web:1")
	for _, order := range [][]string{{autoscaler, web}, {web, autoscaler}} {
		simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
			n := s.Nodes()[0]
			expectPods := func(want int) {
				t.Helper()
				s.within(time.Minute, fmt.Sprint(want, " pods"), func() bool { return len(s.runs()) == want })
			}

			for _, text := range order {
				s.applyText(n, text)
				time.Sleep(time.Second)
			}

			expectPods(2)
			for _, r := range s.runs() {
				check(t, n.Pods.ReportMetric(s.ctx, r.Pod, "cpu", 10)) // twice the 5 millicores that are wanted
			}

			expectPods(4)
			s.applyText(n, deploymentText("web", 0, "web:1"))
			expectPods(0)
			s.applyText(n, deploymentText("web", 3, "web:1"))
			s.within(time.Second, "it begins with spec.replicas", func() bool { return len(s.runs()) >= 3 })
			_, _, err := n.Delete(s.ctx, []byte(autoscaler))
			check(t, err)
			s.applyText(n, web)
			expectPods(1)
		})
	}
}
