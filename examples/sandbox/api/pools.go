package api

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Pool describes the sandboxes of one image. The four limits are required.
type Pool struct {
	Buffer       int   // how many sandboxes are kept ready
	CPU          int64 // in millicores
	Memory, Disk int64 // in MiB
	PIDs         int64
	RuntimeClass string // default: the node's usual runtime
	HostUsers    bool   // default: each sandbox has a user namespace
}

// PoolStatus is what the API shows of a pool.
type PoolStatus struct {
	Name   string              `json:"name"`
	Image  string              `json:"image"`
	Limits scheduler.Resources `json:"limits"`
	Ready  int                 `json:"ready"`
}

// template is the pod of each sandbox. docs/library/sandboxes.md has the reasons for its guards.
func (p Pool) template(image string) workload.Pod {
	memory, disk := p.Memory<<20, p.Disk<<20

	return workload.Pod{
		Image:       image,
		Command:     []string{"sleep", "infinity"},
		ReapOrphans: true,
		Grace:       time.Millisecond,

		// A second run would lack the files of the first, so the sandbox ends instead.
		Restart:          workload.Never,
		DeleteOnEviction: true,

		// Sandboxes mostly wait, so ten of them share the CPU that each may use.
		Requests: map[string]int64{"cpu": p.CPU / 10, "memory": memory, "pids": p.PIDs, "ephemeral-storage": disk},
		Limits:   map[string]int64{"cpu": p.CPU, "memory": memory, "pids": p.PIDs, "ephemeral-storage": disk},

		RuntimeClass:   p.RuntimeClass,
		API:            workload.APIAccess{MountToken: new(false)},
		NoServiceLinks: true,
		Security: workload.Security{
			UserNamespace:    !p.HostUsers,
			NoNewPrivileges:  true,
			Seccomp:          "RuntimeDefault",
			DropCapabilities: []string{"NET_RAW", "MKNOD"},
		},
	}
}

func poolKey(name string) string { return namespace + "/" + name }

// SetPool creates or replaces a pool. The sandboxes in use stay as they are.
func (s *Service) SetPool(ctx context.Context, name, image string, p Pool) error {
	if err := checkName("name", name); err != nil {
		return err
	}

	switch {
	case image == "":
		return invalid("image", "is required")
	case p.Buffer < 0:
		return invalid("buffer", "must not be negative")
	case min(p.CPU, p.Memory, p.Disk, p.PIDs) < 1 || max(p.CPU, p.Memory, p.Disk, p.PIDs) > 1<<22:
		return invalid("limits", "cpu, memory, disk and pids must each be from 1 to %d", 1<<22)
	}

	set := workload.Set{Pool: &workload.Pool{Buffer: workload.Amount(p.Buffer)}, Pod: p.template(image)}
	_, err := s.node.Sets.Put(ctx, poolKey(name), set)
	return err
}

// RemovePool deletes a pool with its ready sandboxes. The sandboxes in use stay.
func (s *Service) RemovePool(ctx context.Context, name string) error {
	if _, err := s.node.Sets.Get(ctx, poolKey(name)); err != nil {
		return fmt.Errorf("reading pool %s: %w", name, err)
	}

	_, err := s.node.Sets.Delete(ctx, poolKey(name))
	return err
}

// Pools returns all pools.
func (s *Service) Pools(ctx context.Context) ([]PoolStatus, error) {
	pools := []PoolStatus{}
	for row, err := range s.node.Sets.All(ctx) {
		if err != nil {
			return nil, fmt.Errorf("reading the pools: %w", err)
		}

		name, isPool := strings.CutPrefix(row.Key, poolKey(""))
		if !isPool {
			continue
		}

		status, err := s.node.Sets.Status(ctx, row.Key)
		if err != nil {
			return nil, fmt.Errorf("reading the status of pool %s: %w", name, err)
		}

		pod := row.Value.Pod
		pools = append(pools, PoolStatus{Name: name, Image: pod.Image, Limits: pod.Limits, Ready: status.Ready})
	}

	return pools, nil
}

func listPools(ctx context.Context, r *request) error {
	pools, err := r.Pools(ctx)
	if err != nil {
		return err
	}
	return r.reply(pools)
}
