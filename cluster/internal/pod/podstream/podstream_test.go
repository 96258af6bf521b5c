package podstream

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func podWith(status workload.PodStatus) workload.Pod {
	p := workload.Pod{Status: status}
	p.Namespace, p.Name = "default", "a"
	return p
}

// clientOf returns a Client whose store has one pod, or fails with readErr, and whose only node has the given pods.
func clientOf(t *testing.T, pod workload.Pod, readErr error, pods Pods) *Client {
	server := &Server{Node: "n1", Pods: pods, DialTimeout: time.Second}
	node := &peer.Endpoint{Node: "n1"}
	node.Relay = func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		go node.ServeConnection(t.Context(), far, server.Handlers())
		return near, nil
	}

	return NewClient(Config{
		UntilStopped: context.WithCancel,
		ReadPod: func(context.Context, string) (table.Row[workload.Pod], error) {
			return table.Row[workload.Pod]{Value: pod}, readErr
		},
		Dial: func(ctx context.Context, to, request string, args any) (*peer.Conn, error) {
			return node.DialWithin(ctx, t.Context(), to, netip.AddrPort{}, request, args)
		},
		Patience: time.Second,
	})
}

func TestTheEndOfAFollowedLogSaysWhy(t *testing.T) {
	created := time.Unix(1000, 0)
	followed := podWith(workload.PodStatus{Created: created, Node: "n1", Placement: 1})

	for name, c := range map[string]struct {
		now     workload.PodStatus
		readErr error
		want    error
	}{
		"finished":       {now: followed.Status, want: io.EOF},
		"deleted":        {readErr: raftstore.ErrNotFound, want: io.EOF},
		"replaced":       {now: workload.PodStatus{Created: created.Add(time.Hour), Node: "n2"}, want: io.EOF},
		"evicted":        {now: workload.PodStatus{Created: created, Placement: 1}, want: state.ErrPodMoved},
		"placed again":   {now: workload.PodStatus{Created: created, Node: "n1", Placement: 2}, want: state.ErrPodMoved},
		"without quorum": {readErr: context.DeadlineExceeded, want: io.ErrUnexpectedEOF},
	} {
		err := clientOf(t, podWith(c.now), c.readErr, nil).explainEndOfLog(t.Context(), &followed)
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

// greeter runs placement 7 of one pod. Port 80 and every command answer with a greeting, and port 81 hangs.
type greeter struct{ Pods }

func (greeter) Exec(_ context.Context, _ string, placement uint64, _ string, e runner.Exec) error {
	if placement != 7 {
		return state.ErrNotRunning
	}
	_, err := io.WriteString(e.Stdout, "hello "+e.Command[0])
	return err
}

func (greeter) DialPod(ctx context.Context, _ string, placement uint64, port uint16) (net.Conn, error) {
	switch {
	case placement != 7:
		return nil, state.ErrNotRunning
	case port == 81:
		<-ctx.Done()
		return nil, ctx.Err()
	}

	near, far := net.Pipe()
	go func() {
		defer far.Close()
		_, _ = io.WriteString(far, "hello")
	}()

	return near, nil
}

func TestStreamsReachOnlyThePresentPlacement(t *testing.T) {
	for name, c := range map[string]struct {
		status workload.PodStatus
		want   error
	}{
		"present":  {workload.PodStatus{Node: "n1", Placement: 7}, nil},
		"another":  {workload.PodStatus{Node: "n1", Placement: 8}, state.ErrNotRunning},
		"unplaced": {workload.PodStatus{Placement: 7}, state.ErrNotRunning},
		"finished": {workload.PodStatus{Node: "n1", Placement: 7, Phase: workload.Succeeded}, state.ErrNotRunning},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := clientOf(t, podWith(c.status), nil, greeter{})

				var out strings.Builder
				err := client.Exec(t.Context(), "default/a", state.ExecOptions{Command: []string{"you"}, Stdout: &out})
				if !errors.Is(err, c.want) || err == nil && out.String() != "hello you" {
					t.Errorf("Exec: output %q, error %v; want error %v", &out, err, c.want)
				}

				conn, err := client.DialPod(t.Context(), "default/a", 80)
				if !errors.Is(err, c.want) {
					t.Fatalf("DialPod: got %v, want %v", err, c.want)
				}
				if err != nil {
					return
				}
				defer conn.Close()

				if got, _ := io.ReadAll(conn); string(got) != "hello" {
					t.Errorf("DialPod: read %q", got)
				}
			})
		})
	}
}

func TestDialPodReportsWhyItFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pod := podWith(workload.PodStatus{Node: "n1", Placement: 7})

		_, err := clientOf(t, pod, nil, nil).DialPod(t.Context(), "default/a", 80)
		if err == nil || !strings.Contains(err.Error(), "it runs no such pod") {
			t.Errorf("on a node without pods: %v", err)
		}

		_, err = clientOf(t, pod, nil, greeter{}).DialPod(t.Context(), "default/a", 81)
		if err == nil || !strings.Contains(err.Error(), "port 81 of default/a: context deadline exceeded") {
			t.Errorf("for a port that hangs: %v", err)
		}
	})
}
