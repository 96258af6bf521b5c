package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// actContainers is a runner whose containers do what their Command says, for a second.
func actContainers(j *journal) func(context.Context, cluster.Running) error {
	return func(ctx context.Context, r cluster.Running) error {
		return runner.RunContainers(ctx, r, func(ctx context.Context, r cluster.Running) error {
			if ctx.Err() != nil {
				return nil
			}

			j.note("+" + r.MainName())
			fmt.Fprintln(r.Log, r.MainName(), r.Status.Restarts)
			r.Agent.Started(func(_ context.Context, e runner.Exec) error {
				if e.Stdin == nil {
					j.note(e.Command[0])
					return nil
				}
				_, err := io.Copy(e.Stdout, io.MultiReader(strings.NewReader(r.MainName()+":"), e.Stdin))
				return errors.Join(err, exitCode(3))
			})

			switch act := strings.Join(r.Command, ""); {
			case act == "fail" || act == "fail once" && r.Status.Restarts == 0:
				time.Sleep(time.Second)
				return exitCode(7)
			case act == "":
				<-ctx.Done()
				j.note("-" + r.MainName())
			}

			time.Sleep(time.Second)
			return nil
		})
	}
}

func TestContainersStartAndStopInOrder(t *testing.T) {
	scale.Gate(t)

	var j journal
	simulate(t, cluster.LocalConfig{Nodes: 2, Node: cluster.Config{Run: actContainers(&j)}}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Pods.Put(s.ctx, "default/a", workload.Pod{
			Init: []workload.Container{
				{Name: "init", Command: []string{"fail once"}},
				{Name: "side", Sidecar: true},
			},
			PostStart: &workload.Hook{Command: []string{"post"}}, PreStop: &workload.Hook{Command: []string{"pre"}},
			Backoff: time.Second,
		}))(t)

		s.within(time.Minute, "it is ready", func() bool { return s.pod(n, "default/a").Status.Ready })
		status := s.pod(n, "default/a").Status

		c := status.Containers
		if len(c) != 3 || c[0].Restarts != 1 || c[0].Running || !c[1].Ready || !c[2].Running || status.Restarts != 1 {
			t.Errorf("%+v", status)
		}

		far := s.otherThan(status.Node)
		for opts, want := range map[cluster.LogOptions]string{
			{}:                                  "main 0\n",
			{Container: "init"}:                 "init 0\ninit 1\n",
			{Container: "init", Previous: true}: "init 1\n",
			{Previous: true}:                    "",
		} {
			log := must(far.Logs(s.ctx, "default/a", opts))(t)
			if got := string(must(io.ReadAll(log))(t)); got != want {
				t.Errorf("%+v: %q, want %q", opts, got, want)
			}
			log.Close()
		}

		var out strings.Builder
		input := strings.Repeat("x", 200<<10)

		err := far.Exec(s.ctx, "default/a", cluster.ExecOptions{
			Container: "side",
			Command:   []string{"cat"},
			Stdin:     strings.NewReader(input),
			Stdout:    &out,
		})
		if exit, _ := errors.AsType[*state.ExitError](err); exit == nil || exit.Code != 3 ||
			out.String() != "side:"+input {
			t.Errorf("Exec: %v, %d bytes", err, out.Len())
		}

		if err := far.Exec(s.ctx, "default/a", cluster.ExecOptions{
			Container: "init",
			Command:   []string{"x"},
		}); !errors.Is(err, cluster.ErrNotRunning) {
			t.Errorf("Exec in a container that has ended: %v", err)
		}

		must(n.Pods.Delete(s.ctx, "default/a"))(t)
		s.within(time.Minute, "it is gone", func() bool { return s.countPods(n) == 0 })

		var order []string
		times := map[string]string{}
		for _, line := range strings.Fields(j.String()) {
			event, at, _ := strings.Cut(line, "@")
			order, times[event] = append(order, event), at
		}

		if got, want := strings.Join(order, " "), "+init +init +side +main post pre -main -side"; got != want {
			t.Errorf("%s\nwant %s", &j, want)
		}
		if times["-side"] == times["-main"] {
			t.Errorf("the sidecar has not waited for the second in which main ends: %s", &j)
		}
	})
}

func TestPodOfSeveralContainersFinishes(t *testing.T) {
	scale.Gate(t)

	var j journal
	onOneNode(t, cluster.Config{Run: actContainers(&j)}, func(s *simulation, n *cluster.Node) {
		work, fail := []string{"work"}, []string{"fail"}
		for name, c := range map[string]struct {
			pod  workload.Pod
			code int
		}{
			"sidecar": {workload.Pod{Command: work, Init: []workload.Container{{Name: "side", Sidecar: true}}}, 0},
			"second":  {workload.Pod{Command: work, Containers: []workload.Container{{Name: "second", Command: fail}}}, 7},
			"init":    {workload.Pod{Container: "never", Init: []workload.Container{{Name: "init", Command: fail}}}, 7},
		} {
			c.pod.Restart = workload.Never
			must(n.Pods.Put(s.ctx, "default/"+name, c.pod))(t)
			s.within(time.Minute, name+" finishes", func() bool { return s.pod(n, "default/"+name).Finished() })
			status := s.pod(n, "default/"+name).Status
			if status.Exit.Code != c.code || strings.Contains(j.String(), "never") {
				t.Errorf("%s: %+v, %+v; %s", name, status, status.Exit, &j)
			}
		}
	})
}

func TestInvalidContainersAndVolumesAreRefused(t *testing.T) {
	for path, p := range map[string]workload.Pod{
		"init[0].name":             {Init: []workload.Container{{Name: "../a"}}},
		"containers[0].name":       {Containers: []workload.Container{{Name: "main"}}},
		"volumes[0].name":          {Volumes: []workload.Volume{{Name: ".."}}},
		"volumes[0].files[0].path": {Volumes: []workload.Volume{{Name: "a", Files: []workload.FileSource{{Secret: "a", Key: "a", Path: "b/../../c"}}}}},
		"envFrom[0].secret":        {EnvFrom: []workload.EnvSource{{Secret: "../other/a"}}},
		"mounts[0].volume":         {Mounts: []workload.Mount{{Volume: "a", Path: "/a"}}},
		"preStop":                  {PreStop: &workload.Hook{}},
	} {
		p.Namespace, p.Name = "default", "a"
		if f, _ := errors.AsType[*clusterparts.FieldError](p.Validate()); f == nil || f.Path != path {
			t.Errorf("%v; want a FieldError at %s", f, path)
		}
	}
}

func TestDialPodFromAnotherNode(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 2}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Pods.Put(s.ctx, "default/a", webSet(1, "1").Pod))(t)
		s.within(time.Minute, "it is ready", func() bool { return s.pod(n, "default/a").Status.Ready })
		p := s.pod(n, "default/a")
		c := must(s.otherThan(p.Status.Node).DialPod(s.ctx, "default/a", p.Ports[0].Port))(t)
		defer c.Close()

		_, _ = io.WriteString(c, "GET / HTTP/1.0\r\n\r\n")
		if answer, _ := io.ReadAll(c); len(answer) == 0 {
			t.Error("there is no answer")
		}
		if _, err := n.DialPod(s.ctx, "default/a", 22); err == nil {
			t.Error("a port of the machine can be reached")
		}
	})
}
