package podstream

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/podexec"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Exec implements Node.Exec.
func (c *Client) Exec(ctx context.Context, podKey string, opts state.ExecOptions) error {
	if err := podexec.Validate(podKey, opts); err != nil {
		return err
	}

	pod, err := c.findPlacedPod(ctx, podKey)
	if err != nil {
		return err
	}

	container, err := findContainer(pod, opts.Container)
	if err != nil {
		return err
	}

	target := podexec.Target{Pod: podKey, Placement: pod.Status.Placement}
	conn, err := c.dialInTurn(ctx, pod, podexec.Request, quotaOfStreams(pod), podexec.Request, target)
	if err != nil {
		return err
	}

	opts.Container = container.Name
	return podexec.Call(ctx, conn, opts)
}

func (c *Client) findPlacedPod(ctx context.Context, key string) (*workload.Pod, error) {
	return c.findPod(ctx, key, false)
}

// findPod returns a pod that may be running. With forFiles, one will also do whose node has kept its files.
func (c *Client) findPod(ctx context.Context, key string, forFiles bool) (*workload.Pod, error) {
	row, err := c.cfg.ReadPod(ctx, key)
	if errors.Is(err, schema.ErrNoStore) {
		return nil, err
	}
	if err != nil {
		return nil, fmt.Errorf("cluster: finding pod %s: %w", key, err)
	}

	pod := &row.Value
	if forFiles && pod.HoldsFiles() && (pod.Status.Exit == nil || pod.Status.Exit.Cause != cause.FilesLost) {
		return pod, nil
	}
	if exit := pod.Status.Exit; pod.Finished() && exit != nil && exit.Message != "" {
		return nil, fmt.Errorf("%w: %s has ended: %s", state.ErrNotRunning, key, exit.Message)
	}
	if pod.Status.Node == "" || pod.Finished() {
		return nil, fmt.Errorf("%w: %s", state.ErrNotRunning, key)
	}

	return pod, nil
}

// dialRequest is the request between nodes behind DialPod. A line with a dialResult follows its reply.
const dialRequest = "dial"

type dialTarget struct {
	podexec.Target
	Port uint16 `json:"port"`
}

type dialResult struct {
	Error   string `json:"error,omitempty"`
	Stopped bool   `json:"stopped,omitempty"`
}

// DialPod implements Node.DialPod.
func (c *Client) DialPod(ctx context.Context, podKey string, port uint16) (net.Conn, error) {
	pod, err := c.findPlacedPod(ctx, podKey)
	if err != nil {
		return nil, err
	}

	target := dialTarget{Target: podexec.Target{Pod: podKey, Placement: pod.Status.Placement}, Port: port}
	conn, err := c.dialInTurn(ctx, pod, dialRequest, quotaOfStreams(pod), dialRequest, target)
	if err != nil {
		return nil, err
	}

	if err := awaitDialResult(ctx, conn); err != nil {
		conn.Close()
		return nil, fmt.Errorf("cluster: connecting to port %d of %s: %w", port, podKey, err)
	}

	return conn, nil
}

func awaitDialResult(ctx context.Context, conn *peer.Conn) error {
	var result dialResult
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	err := conn.ReceiveLine(&result)
	inTime := stop()

	switch {
	case !inTime:
		return context.Cause(ctx)
	case result.Stopped:
		return state.ErrNotRunning
	case result.Error != "":
		return errors.New(result.Error)
	}

	return err
}
