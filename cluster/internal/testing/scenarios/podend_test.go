package scenarios

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// actOnSignals is a runner whose containers do what their image says: "trap:N" exits with N a second after its signal,
// "deaf" has to be killed, "once:N" exits with N in its first run and then traps, and "exit:N" exits in each run.
func actOnSignals(j *journal) func(context.Context, cluster.Running) error {
	run := func(ctx context.Context, r cluster.Running) error {
		act, number, _ := strings.Cut(r.Image, ":")
		if act == "missing" || ctx.Err() != nil {
			<-ctx.Done()
			return nil
		}

		began := time.Now()
		r.Agent.Started(func(_ context.Context, e runner.Exec) error {
			command := e.Command[0]
			if command == "hook" {
				j.note("hook:" + r.MainName())
			}
			if command == "false" || command == "serves" && ctx.Err() != nil ||
				command == "warm" && time.Since(began) < 10*time.Second {
				return exitCode(1)
			}
			return nil
		})

		if act != "exit" && (act != "once" || r.Status.Restarts > 0) {
			<-ctx.Done()
			j.note("term:" + r.MainName())
		}

		done := time.After(time.Second)
		if act == "deaf" {
			done = nil
		}
		select {
		case <-done:
		case <-r.Kill:
			j.note("kill:" + r.MainName())
			return exitCode(137)
		}

		if code, _ := strconv.Atoi(number); code != 0 {
			return exitCode(code)
		}
		return nil
	}

	return func(ctx context.Context, r cluster.Running) error { return runner.RunContainers(ctx, r, run) }
}

// life is a cluster with one pod from a manifest.
type life struct {
	*simulation
	node    *cluster.Node
	journal journal
}

const lifeKey = "default/a"

// livePod puts the pod, whose spec has the given members, and lets five seconds pass.
func livePod(t *testing.T, spec string, test func(*life)) {
	t.Helper()

	l := &life{}
	onOneNode(t, cluster.Config{Run: actOnSignals(&l.journal)}, func(s *simulation, n *cluster.Node) {
		l.simulation, l.node = s, n
		must(n.Pods.Put(s.ctx, lifeKey, podWithSpec(t, spec)))(t)
		time.Sleep(5 * time.Second)
		test(l)
	})
}

func podWithSpec(t *testing.T, spec string) workload.Pod {
	t.Helper()

	const format = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {%s}}`
	p, _, err := workload.PodFromManifest(fmt.Appendf(nil, format, spec))
	check(t, err)
	return p
}

func (l *life) status() workload.PodStatus { return l.pod(l.node, lifeKey).Status }

// deleteAndWatch returns the last status that the pod has had.
func (l *life) deleteAndWatch() workload.PodStatus {
	from := must(l.node.Pods.Delete(l.ctx, lifeKey))(l.t)

	var last workload.PodStatus
	for batch, err := range l.node.Store.History(l.ctx, raftstore.Range{Prefix: workload.Prefix + "pods/"}, from) {
		check(l.t, err)
		for _, change := range batch.Changes {
			var p workload.Pod
			if json.Unmarshal(change.KV.Value, &p) != nil {
				return last
			}
			last = p.Status
		}
	}
	return last
}

// listExits returns the pod's exit code, and each container's code and restarts.
func listExits(s workload.PodStatus) string {
	describe := func(exit *workload.Exit, restarts int) string {
		if exit == nil {
			return "-"
		}
		return fmt.Sprint(exit.Code, exit.Reason, strings.Repeat("+", restarts))
	}

	if len(s.Containers) == 0 {
		return describe(s.Exit, s.Restarts)
	}

	text := describe(s.Exit, 0)
	for _, c := range s.Containers {
		text += " " + c.Name + "=" + describe(c.Exit, c.Restarts)
	}
	return text
}

func TestDeletedPodSaysHowItHasEnded(t *testing.T) {
	scale.Gate(t)

	for want, spec := range map[string]string{
		"Failed 7":                         `"containers": [{"name": "c", "image": "trap:7"}]`,
		"Succeeded 0":                      `"terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "image": "trap:0"}]`,
		"Failed 137":                       `"containers": [{"name": "c", "image": "deaf"}]`,
		"Failed 137ContainerStatusUnknown": `"containers": [{"name": "c", "image": "missing"}]`,
		"Failed 3 c=0 d=3":                 `"containers": [{"name": "c", "image": "trap:0"}, {"name": "d", "image": "trap:3"}]`,
		"Succeeded 0 s=9 c=0": `"initContainers": [{"name": "s", "image": "trap:9", "restartPolicy": "Always"}],
			"containers": [{"name": "c", "image": "trap:0"}]`,
		"Failed 137ContainerStatusUnknown i=0 c=-": `"initContainers": [{"name": "i", "image": "trap:0"}],
			"containers": [{"name": "c", "image": "trap:0"}]`,
	} {
		livePod(t, spec, func(l *life) {
			s := l.deleteAndWatch()
			if got := string(s.Outcome) + " " + listExits(s); got != want {
				t.Errorf("%s, want %s", got, want)
			}
		})
	}
}

func TestWorkerReportsTheOutcome(t *testing.T) {
	l := &life{}
	cfg := cluster.LocalConfig{Nodes: 1, Workers: 1, Node: cluster.Config{Run: actOnSignals(&l.journal)}}
	simulate(t, cfg, func(s *simulation) {
		l.simulation, l.node = s, s.Node("n1")
		p := podWithSpec(t, `"nodeName": "w1", "containers": [{"name": "c", "image": "trap:0"}]`)
		must(l.node.Pods.Put(s.ctx, lifeKey, p))(t)
		s.within(time.Minute, "it is ready", func() bool { return l.status().Ready })

		if got := l.deleteAndWatch(); got.Node != "w1" || got.Outcome != workload.Succeeded {
			t.Errorf("%+v", got)
		}
	})
}

func TestExitCodesAndRestarts(t *testing.T) {
	scale.Gate(t)

	const (
		dead = `"livenessProbe": {"exec": {"command": ["false"]}, "failureThreshold": 1}`
		rule = `"restartPolicy": "Never", "restartPolicyRules": [{"exitCodes": {"operator": "In", "values": [42]}, "action": `
	)

	for want, spec := range map[string]string{
		"Failed 5DeadlineExceeded": `"activeDeadlineSeconds": 3, "containers": [{"name": "c", "image": "trap:5"}]`,
		"Failed 0DeadlineExceeded": `"activeDeadlineSeconds": 3, "containers": [{"name": "c", "image": "trap:0"}]`,
		"Succeeded 0":              `"restartPolicy": "Never", "containers": [{"name": "c", "image": "trap:0", ` + dead + `}]`,
		"Running 0+":               `"restartPolicy": "OnFailure", "containers": [{"name": "c", "image": "trap:0", ` + dead + `}]`,
		"Running 42+":              `"containers": [{"name": "c", "image": "once:42", ` + rule + `"Restart"}]}]`,
		"Failed 41":                `"containers": [{"name": "c", "image": "once:41", ` + rule + `"Restart"}]}]`,
		"Running 1+":               `"restartPolicy": "Never", "containers": [{"name": "c", "image": "once:1", "restartPolicy": "Always"}]`,
		"Failed 2 i=2 c=-": `"initContainers": [{"name": "i", "image": "exit:2", "restartPolicy": "Never"}],
			"containers": [{"name": "c", "image": "deaf"}]`,
		"Running 42 i=0+ c=42+ d=137+": `"restartPolicy": "Never", "initContainers": [{"name": "i", "image": "exit:0"}],
			"containers": [{"name": "c", "image": "once:42", ` + rule + `"RestartAllContainers"}]}, {"name": "d", "image": "deaf"}]`,
		"Failed 137PodOSNotSupported": `"os": {"name": "windows"}, "containers": [{"name": "c", "image": "deaf"}]`,
	} {
		livePod(t, spec, func(l *life) {
			time.Sleep(10 * time.Second)
			s := l.status()
			if got := string(s.Phase) + " " + listExits(s); got != want {
				t.Errorf("%s, want %s", got, want)
			}
		})
	}
}

func TestExitCodeDecidesAfterAFailedPostStart(t *testing.T) {
	for image, want := range map[string]workload.Phase{"trap:0": workload.Succeeded, "trap:1": workload.Running} {
		spec := `"restartPolicy": "OnFailure", "containers": [{"name": "c", "image": "` + image + `",
			"lifecycle": {"postStart": {"exec": {"command": ["false"]}}}}]`

		livePod(t, spec, func(l *life) {
			if s := l.status(); s.Phase != want || (s.Restarts == 0) != (want == workload.Succeeded) {
				t.Errorf("%s: %s after %d restarts", image, s.Phase, s.Restarts)
			}
		})
	}
}

func TestPodOfTheAPIStaysWhenItsNodeEvictsIt(t *testing.T) {
	onSmallMachines(t, 1, func(s *simulation, n *cluster.Node, _ *smallMachines) {
		filler := workload.Pod{Container: "c", Image: "fills the disk", DeleteOnEviction: true}
		must(n.Pods.Put(s.ctx, lifeKey, filler))(t)
		time.Sleep(time.Minute)

		got := s.pod(n, lifeKey).Status
		if got.Phase != workload.Failed || !got.Evicted || got.Exit.Reason != "Evicted" {
			t.Errorf("%+v", got)
		}
	})
}

func TestSidecarGetsItsHookAtOnceAndItsSignalBeforeTheKill(t *testing.T) {
	const spec = `"terminationGracePeriodSeconds": 8, "containers": [{"name": "c", "image": "deaf"}], "initContainers": [
		{"name": "s", "image": "deaf", "restartPolicy": "Always", "lifecycle": {"preStop": {"exec": {"command": ["hook"]}}}}]`

	livePod(t, spec, func(l *life) {
		l.deleteAndWatch()
		for _, want := range []string{"hook:s@0s", "term:c@0s", "kill:c@8s", "term:s@8s", "kill:s@10s"} {
			if !strings.Contains(l.journal.String(), want) {
				t.Errorf("%s lacks %s", &l.journal, want)
			}
		}
	})
}

// A pod with several containers takes another way through the node.
var otherContainers = []string{"", `, {"name": "d", "image": "trap:0"}`}

func TestSleepOfAHookCountsAgainstTheGrace(t *testing.T) {
	for _, others := range otherContainers {
		spec := `"terminationGracePeriodSeconds": 8, "containers": [{"name": "c", "image": "deaf",
			"lifecycle": {"preStop": {"sleep": {"seconds": 7}}}}` + others + `]`

		livePod(t, spec, func(l *life) {
			began := time.Now()
			l.deleteAndWatch()
			if took := time.Since(began).Round(time.Second); took != 9*time.Second {
				t.Errorf("it took %v: %s", took, &l.journal)
			}
		})
	}
}

func TestProbeHasItsOwnGrace(t *testing.T) {
	for _, probe := range []string{"livenessProbe", "startupProbe"} {
		for _, others := range otherContainers {
			spec := `"terminationGracePeriodSeconds": 3600, "containers": [{"name": "c", "image": "deaf", "` + probe +
				`": {"exec": {"command": ["false"]}, "terminationGracePeriodSeconds": 4}}` + others + `]`

			livePod(t, spec, func(l *life) {
				l.within(time.Minute, "it is restarted", func() bool { return l.status().Restarts == 1 })
				if got := l.journal.String(); got != "term:c@0s kill:c@4s" {
					t.Errorf("%s: %s", probe, got)
				}
			})
		}
	}
}

func TestStatusFollowsProbesFromStartupToTheEnd(t *testing.T) {
	for _, others := range otherContainers {
		spec := `"containers": [{"name": "c", "image": "deaf", "startupProbe": {"exec": {"command": ["warm"]}},
			"readinessProbe": {"exec": {"command": ["serves"]}, "periodSeconds": 3}}` + others + `]`

		livePod(t, spec, func(l *life) {
			if s := l.status(); !s.AwaitsStartup || s.Started.IsZero() {
				t.Errorf("before its startup: %+v", s)
			}
			l.within(time.Minute, "it is up", func() bool { return l.status().Ready && !l.status().AwaitsStartup })

			must(l.node.Pods.Delete(l.ctx, lifeKey))(t)
			time.Sleep(15 * time.Second)
			if s := l.status(); s.Started.IsZero() || s.Ready || others != "" && s.Containers[0].Ready {
				t.Errorf("while it stops: %+v", s)
			}
		})
	}
}

func TestProbesAndHooksAskAsAKubeletDoes(t *testing.T) {
	var j journal
	answer := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		j.note(fmt.Sprint(r.URL.Path, r.Header["User-Agent"], r.Header["Accept"]))
		if r.URL.Path == "/hook" {
			w.WriteHeader(http.StatusNotFound)
		}
	})

	serve := func(_ context.Context, r cluster.Running) error {
		listener, err := r.Listen("")
		if err != nil {
			return err
		}

		r.Agent.Started(nil)
		server := &http.Server{Handler: answer}
		return errors.Join(server.Serve(listener), server.Close())
	}
	run := func(ctx context.Context, r cluster.Running) error { return runner.RunContainers(ctx, r, serve) }

	onOneNode(t, cluster.Config{Run: run}, func(s *simulation, n *cluster.Node) {
		p := podWithSpec(t, `"containers": [{"name": "c", "image": "web", "ports": [{"containerPort": 80}],
			"lifecycle": {"postStart": {"httpGet": {"port": 80, "path": "/hook"}}},
			"startupProbe": {"httpGet": {"port": 80, "path": "/bare", "httpHeaders": [
				{"name": "accept", "value": ""}, {"name": "User-Agent", "value": ""}]}},
			"readinessProbe": {"httpGet": {"port": 80, "path": "/ready"}}}]`)
		must(n.Pods.Put(s.ctx, lifeKey, p))(t)
		s.within(time.Minute, "it is ready", func() bool { return s.pod(n, lifeKey).Status.Ready })

		for _, want := range []string{
			"/hook[kube-lifecycle/1.37] [*/*]", "/bare[] []", "/ready[kube-probe/1.37] [*/*]",
		} {
			if !strings.Contains(j.String(), want) {
				t.Errorf("%s lacks %s", &j, want)
			}
		}
	})
}
