package api

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// versionLabel tells the pods of a pool's present template from earlier ones.
const versionLabel = "sandbox-template"

// Pool describes the sandboxes of one image. The four limits are required.
type Pool struct {
	Buffer       int   // how many sandboxes are kept ready
	CPU          int64 // in millicores
	Memory, Disk int64 // in MiB
	PIDs         int64
	RuntimeClass string // default: the node's usual runtime
	HostUsers    bool   // default: each sandbox has a user namespace
	// Start is a script for /bin/sh that runs at each start of a sandbox, so also before the sandbox is handed out. The
	// sandbox outlives the script. Default: nothing runs.
	Start string
}

// PoolStatus is what the API shows of a pool.
type PoolStatus struct {
	Name    string              `json:"name"`
	Image   string              `json:"image"`
	Limits  scheduler.Resources `json:"limits"`
	Ready   int                 `json:"ready"`
	Problem string              `json:"problem,omitempty"` // why one of its sandboxes does not get ready
}

// template is the pod of each sandbox. docs/cluster/sandboxes.md has the reasons for its guards.
func (p Pool) template(image string) workload.Pod {
	memory, disk := p.Memory<<20, p.Disk<<20

	pod := workload.Pod{
		Image:       image,
		ReapOrphans: true,
		Grace:       time.Millisecond,

		// A client must learn that its processes are gone, so the sandbox stays ended until the client starts it.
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
	if strings.Contains(image, "@") { // also beside the tag "latest", a start must not need the image's registry
		pod.PullPolicy = workload.PullIfNotPresent
	}
	if p.Start != "" {
		pod.Command = []string{"/bin/sh", "-c", p.Start}
	}

	return pod
}

// withKeptFiles gives a pool pods that no command can end, and whose files stay until the pods are deleted.
func withKeptFiles(set workload.Set) workload.Set {
	set.Pod.Idle = true
	set.Pod.SingleProcessOOMKill = true
	set.Pod.KeepFiles = true
	return set
}

// withVersion lets the pods of an earlier version make room at once, since no sandbox gets them.
func withVersion(set workload.Set, version string) workload.Set {
	set.Pod.Labels = map[string]string{versionLabel: version}
	set.MaxUnavailable = workload.Percent(100)
	return set
}

func (p Pool) version(image string) string {
	p.Buffer = 0 // it changes no pod
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, image, p)))
}

func poolKey(name string) string { return namespace + "/" + name }

// SetPool creates or replaces a pool. The sandboxes in use stay as they are. image should have a digest, since nodes do
// not pull a tag again that has moved.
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
	_, err := s.node.Sets.Put(ctx, poolKey(name), withVersion(withKeptFiles(set), p.version(image)))
	return err
}

// RemovePool deletes a pool with its ready sandboxes. The sandboxes in use stay.
func (s *Service) RemovePool(ctx context.Context, name string) error {
	if _, err := s.node.Sets.Get(ctx, poolKey(name)); err != nil {
		return orMissing(err, "pool", name)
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

		pods, err := s.node.Sets.Pods(ctx, row.Key)
		if err != nil {
			return nil, fmt.Errorf("reading the pods of pool %s: %w", name, err)
		}

		pools = append(pools, describePool(name, row.Value.Pod, pods))
	}

	return pools, nil
}

// describePool leaves out the pods of an earlier template, since no sandbox gets them.
func describePool(name string, template workload.Pod, pods []workload.Pod) PoolStatus {
	pool := PoolStatus{Name: name, Image: template.Image, Limits: template.Limits}
	for _, pod := range pods {
		switch {
		case pod.Labels[versionLabel] != template.Labels[versionLabel] || pod.Status.Stop != "":
		case pod.Status.Ready:
			pool.Ready++
		case isFailure(pod.Status.Cause):
			pool.Problem = pod.Status.Message
		}
	}

	return pool
}

// templateTx returns the pod that a pool makes.
func (s *Service) templateTx(tx *raftstore.Tx, pool string) (workload.Pod, error) {
	set, err := s.node.Sets.GetTx(tx, poolKey(pool))
	if err != nil {
		return workload.Pod{}, orMissing(err, "pool", pool)
	}

	if !set.Value.Pod.KeepFiles {
		return s.upgradePoolTx(tx, pool, set.Value)
	}

	return set.Value.Pod, nil
}
