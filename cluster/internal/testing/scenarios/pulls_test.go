package scenarios

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// rememberedRefusal is the error of a runner that keeps the backoff of pulls itself.
type rememberedRefusal struct{ error }

func (rememberedRefusal) BacksOff() {}

func TestPodInPullBackoffTriesANewSecretAtOnce(t *testing.T) {
	scale.Gate(t)

	var attempts atomic.Int32
	pull := func(ctx context.Context, r cluster.Running) error {
		r.Agent.HoldProbes()
		attempts.Add(1)
		if string(r.PullConfigs[0]) != "right" {
			return &runner.PodError{Reason: "ErrImagePull", Err: rememberedRefusal{errors.New("access denied")}}
		}

		r.Agent.Started(nil)
		<-ctx.Done()
		return nil
	}

	run := func(ctx context.Context, r cluster.Running) error { return runner.RunContainers(ctx, r, pull) }
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: run}}, func(s *simulation) {
		n := s.Node("n1")
		logIn := func(password string) {
			data := map[string][]byte{".dockerconfigjson": []byte(password)}
			must(n.Secrets.Put(s.ctx, "default/login", cluster.Secret{Data: data}))(s.t)
		}

		for count, others := range [][]workload.Container{nil, {{Name: "second", Image: "b"}}} {
			key := fmt.Sprint("default/p", count)
			logIn("wrong")
			attempts.Store(0)
			p := workload.Pod{Image: "a", Containers: others, PullSecrets: []string{"login"}}
			must(n.Pods.Put(s.ctx, key, p))(s.t)

			time.Sleep(10*time.Minute + 4*time.Second)
			if got := s.pod(n, key).Status; got.Reason != "ImagePullBackOff" || int(attempts.Load()) != 61*(count+1) {
				s.t.Errorf("after %d attempts: %+v", attempts.Load(), got)
			}

			logIn("right")
			s.within(2*time.Second, key+" is ready", func() bool { return s.pod(n, key).Status.Ready })
		}
	})
}
