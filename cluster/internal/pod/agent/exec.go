package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/session"
)

// escapeReferences keeps a runner from expanding $(NAME), which Kubernetes does only in the commands of containers and
// probes.
func escapeReferences(command []string) []string {
	escaped := make([]string, len(command))
	for i, word := range command {
		escaped[i] = strings.ReplaceAll(word, "$", "$$")
	}
	return escaped
}

// findRun returns the present run of a placement, and the container's group if it has one.
func (a *Agent) findRun(key string, placement uint64, container string) (*podrun.Run, *group, error) {
	a.mu.Lock()
	rc := a.reconcilers[key]
	a.mu.Unlock()

	if rc != nil {
		rc.mu.Lock()
		defer rc.mu.Unlock()
		if rc.run != nil && rc.pod != nil && rc.pod.Status.Placement == placement {
			return rc.run, cmp.Or(rc.debug[container], rc.group), nil
		}
	}

	return nil, nil, fmt.Errorf("%w: %s", schema.ErrNotRunning, key)
}

// findContainerRun returns the run of a container that has started.
func (a *Agent) findContainerRun(key string, placement uint64, container string) (*podrun.Run, error) {
	run, group, err := a.findRun(key, placement, container)
	if err != nil {
		return nil, err
	}

	if group != nil {
		run = group.runOf(container)
	}
	if run == nil || run.IsStarting() || run.HasContainerRuns() || run.Pod().MainName() != container {
		return nil, fmt.Errorf("%w: container %s of %s", schema.ErrNotRunning, container, key)
	}

	return run, nil
}

// Exec runs a command in a container, or attaches to it if there is none.
func (a *Agent) Exec(ctx context.Context, key string, placement uint64, container string, e runner.Exec) error {
	if err := a.awaitLateStart(ctx, key, placement, container); err != nil {
		return err
	}

	run, err := a.findContainerRun(key, placement, container)
	if err != nil {
		return err
	}

	if len(e.Command) == 0 {
		return run.Attach(ctx, e)
	}

	if run.IsPaused() {
		return session.ErrPaused
	}

	e.Command = escapeReferences(e.Command)
	return run.Exec(ctx, e)
}

// DialPod connects to a TCP port as a program in the pod would: at its localhost if it has one, or else at its address.
func (a *Agent) DialPod(ctx context.Context, key string, placement uint64, port uint16) (net.Conn, error) {
	run, _, err := a.findRun(key, placement, "")
	if err != nil {
		return nil, err
	}

	r := run.Running()
	if r.NetNS != "" && !r.HostNetwork {
		for _, localhost := range []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()} {
			if c, err := a.cfg.Network.DialWithin(ctx, r.Network, netip.AddrPortFrom(localhost, port)); err == nil {
				return c, nil
			}
		}
	}

	addr := r.Addr(strconv.Itoa(int(port)))
	if !addr.IsValid() && r.NetNS == "" && !r.HostNetwork { // the port could be that of anything on the machine
		return nil, errors.New("the pod has no network namespace, and does not declare that port")
	} else if !addr.IsValid() {
		addr = netip.AddrPortFrom(r.Status.Addrs[0], port)
	}

	return run.DialAsNode(ctx, addr)
}
