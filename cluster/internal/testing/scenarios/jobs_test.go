package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestFailedJobKeepsItsPodAndLog(t *testing.T) {
	for name, c := range map[string]struct {
		set                   workload.Set
		starts, message, exit string
	}{
		"retries": {
			workload.Set{Retries: 3, Backoff: time.Second, Pod: workload.Pod{Restart: workload.OnFailure}},
			"0s 1s 3s 7s", "4 runs failed, and the limit of retries is 3; pod default/job-", "no database",
		},
		"never":    {workload.Set{}, "0s", "1 pod failed", "no database"},
		"deadline": {workload.Set{Deadline: 5 * time.Second, Pod: workload.Pod{Image: "hangs"}}, "0s", "deadline", "it was stopped: its Job has failed"},
	} {
		t.Run(name, func(t *testing.T) {
			starts := make(chan time.Time, 100)
			run := func(ctx context.Context, r cluster.Running) error {
				starts <- time.Now()
				fmt.Fprintln(r.Log, "connecting")
				if r.Image == "hangs" {
					<-ctx.Done()
				}
				return errors.New("no database")
			}

			onOneNode(t, cluster.Config{Run: run}, func(s *simulation, n *cluster.Node) {
				c.set.Kind = workload.Job
				must(n.Sets.Put(s.ctx, "default/job", c.set))(t)

				status, _ := n.Sets.Wait(s.ctx, "default/job")
				if status.State != workload.JobFailed || !strings.Contains(status.Message, c.message) ||
					name != "deadline" && !strings.Contains(status.Message, c.exit) {
					t.Errorf("%+v", status)
				}

				time.Sleep(10 * time.Second)
				first, waits := <-starts, "0s"
				for len(starts) > 0 {
					waits += " " + (<-starts).Sub(first).Round(time.Second).String()
				}

				pods := must(n.Sets.Pods(s.ctx, "default/job"))(t)
				if waits != c.starts || len(pods) != 1 || pods[0].Status.Phase != workload.Failed ||
					pods[0].Status.Stop != "" || pods[0].Status.Exit.Message != c.exit {
					t.Fatalf("runs at %s; %+v", waits, pods)
				}

				log := must(n.Logs(s.ctx, pods[0].Key(), cluster.LogOptions{}))(t)
				defer log.Close()

				if text := string(must(io.ReadAll(log))(t)); !strings.Contains(text, "connecting") {
					t.Errorf("its log is %q", text)
				}

				must(n.Sets.Delete(s.ctx, "default/job"))(t)
				s.expectNothingLeft(n)
			})
		})
	}
}
