package podtoken

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// keeper is each node's side.
type keeper struct {
	files  *podfiles.Files
	ask    func(context.Context, request) (grant, error)
	logger *slog.Logger

	mu   sync.Mutex
	pods map[string]*heldGrant // those with files

	certificates map[string]*heldCertificates // by pod
}

// heldGrant is modified only by renewGrants.
type heldGrant struct {
	request
	epoch   string
	issued  time.Time     // by the clock of the server
	renewIn time.Duration // 0: never
	mount   string
	file    string
	update  writeFiles
}

const (
	grantFile     = "pod.api"
	checkInterval = 30 * time.Second
)

func (k *keeper) preparePod(ctx context.Context, r *runner.Running) (err error) {
	held := &heldGrant{
		request: request{Pod: r.Key(), Placement: r.Status.Placement},
		file:    filepath.Join(r.PodStateDir, grantFile),
	}

	var g grant
	saved, _ := os.ReadFile(held.file)

	hasRun := json.Unmarshal(saved, &g) == nil
	g.Epoch = "" // the age of its tokens is not known

	switch {
	case r.Resumed && !hasRun: // it was started without the addon
		return nil
	case hasRun:
		brief, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if fresh, err := k.ask(brief, held.request); err == nil && (!r.Resumed || fresh.Mount == g.Mount) {
			g = fresh
		}
	default:
		g, err = k.askPatiently(ctx, held.request)
		if err != nil {
			return err
		}
	}

	certificates := k.findCertificates(r)
	if files := slices.Concat(g.Files, g.Tokens); len(files) > 0 || certificates != nil {
		held.update, err = certificates.supply(ctx, k.files, r, files)
		if err != nil {
			return fmt.Errorf("writing the pod's tokens and certificates: %w", err)
		}
	}

	describeAPI(r, g)
	if err := held.recordGrant(g); err != nil && !hasRun {
		return err
	}

	k.mu.Lock()
	defer k.mu.Unlock()

	k.pods[r.Key()] = held
	if held.update == nil {
		delete(k.pods, r.Key())
	}

	return nil
}

// askPatiently spares the pod the backoff of a restart when its namespace or its account is only just being made.
func (k *keeper) askPatiently(ctx context.Context, q request) (grant, error) {
	began := time.Now()
	pause := retry.Backoff{First: 20 * time.Millisecond, Max: time.Second}
	for {
		g, err := k.ask(ctx, q)
		if err == nil || time.Since(began) > 2*time.Second || !retry.Sleep(ctx, pause.Next()) {
			return g, err
		}
	}
}

// recordGrant keeps the tokens off the disk. It does not sync: without the file, the pod only waits for a server.
func (h *heldGrant) recordGrant(g grant) error {
	h.epoch, h.mount = g.Epoch, g.Mount
	h.issued, h.renewIn = g.Time, g.RenewIn

	g.Time = time.Time{}
	g.Epoch, g.Tokens = "", slices.Clone(g.Tokens)
	for i := range g.Tokens {
		g.Tokens[i].Data = nil
	}

	data := kube.Encode(g)
	if saved, _ := os.ReadFile(h.file); bytes.Equal(saved, data) {
		return nil
	}

	if err := os.WriteFile(h.file, data, 0o600); err != nil {
		return fmt.Errorf("recording the pod's access to the API: %w", err)
	}

	return nil
}

// describeAPI gives each container the variables and the mount, unless it has its own.
func describeAPI(r *runner.Running, g grant) {
	describe := func(env *map[string]string, sources []workload.EnvSource, mounts *[]workload.Mount) {
		all := listVariables(g.Service)
		maps.DeleteFunc(all, func(name, _ string) bool {
			return r.Sourced[name] != "" && len(sources) > 0 ||
				slices.ContainsFunc(sources, func(s workload.EnvSource) bool { return s.Name == name })
		})

		maps.Copy(all, *env)
		*env = all

		isAtUsualPath := func(m workload.Mount) bool { return path.Clean(m.Path) == authn.MountPath }
		if g.Mount != "" && !slices.ContainsFunc(*mounts, isAtUsualPath) {
			*mounts = append(slices.Clip(*mounts), workload.Mount{
				Volume:   g.Mount,
				Path:     authn.MountPath,
				ReadOnly: true,
			})
		}
	}

	describe(&r.Env, r.EnvFrom, &r.Mounts)
	r.Init = slices.Clone(r.Init)
	r.Containers = slices.Clone(r.Containers)
	for _, list := range [][]workload.Container{r.Init, r.Containers} {
		for i := range list {
			describe(&list[i].Env, list[i].EnvFrom, &list[i].Mounts)
		}
	}

	if _, has := r.Pod.Volume(Volume); !has && r.VolumeDirs[g.Mount] != "" {
		// Processes and functions know it only by this name.
		r.Pod.Volumes = append(slices.Clip(r.Pod.Volumes), workload.Volume{Name: Volume})
		r.VolumeDirs = maps.Clone(r.VolumeDirs)
		r.VolumeDirs[Volume] = r.VolumeDirs[g.Mount]
	}
}

func listVariables(service netip.AddrPort) map[string]string {
	if !service.IsValid() {
		return map[string]string{}
	}

	host := service.Addr().String()
	port := fmt.Sprint(service.Port())
	url := "tcp://" + service.String()
	link := "KUBERNETES_PORT_" + port + "_TCP"
	return map[string]string{
		"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port, "KUBERNETES_SERVICE_PORT_HTTPS": port,
		"KUBERNETES_PORT": url, link: url, link + "_ADDR": host, link + "_PORT": port, link + "_PROTO": "tcp",
	}
}

func (k *keeper) forgetPod(_ context.Context, p workload.Pod) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.pods, p.Key())
	delete(k.certificates, p.Key())
	return nil
}

// keepFresh has two loops, since making a key may take seconds.
func (k *keeper) keepFresh(ctx context.Context) error {
	var certificates sync.WaitGroup
	defer certificates.Wait()

	certificates.Go(func() { k.refreshCertificates(ctx) })
	return k.renewGrants(ctx)
}

// renewGrants asks once for all the node's pods whether anything has changed.
func (k *keeper) renewGrants(ctx context.Context) error {
	for retry.Sleep(ctx, checkInterval) {
		k.mu.Lock()
		all := slices.Collect(maps.Values(k.pods))
		k.mu.Unlock()

		if len(all) == 0 {
			continue
		}

		now, err := k.ask(ctx, request{})
		if err != nil { // the node itself reports that it has no server
			continue
		}

		for _, held := range all {
			if !held.isDue(now) {
				continue
			}
			if err := k.renewGrant(ctx, held); err != nil && ctx.Err() == nil {
				k.logger.Warn("a pod's access to the API is not renewed", "pod", held.Pod, "error", err)
			}
		}
	}

	return nil
}

// isDue goes by the server's clock, which has dated the tokens and judges them. So it does not matter whether this
// node's clock is wrong or has stood still. A token from the future is refused like one that has expired.
func (h *heldGrant) isDue(now grant) bool {
	age := now.Time.Sub(h.issued)
	return h.epoch != now.Epoch || h.renewIn > 0 && (age < 0 || age >= h.renewIn)
}

func (k *keeper) renewGrant(ctx context.Context, held *heldGrant) error {
	g, err := k.ask(ctx, held.request)
	if err != nil {
		return err
	}

	if g.Mount != held.mount { // its account has changed its mind, and mounts change only with a restart
		isMounted := func(s podfiles.Supplied) bool { return s.Volume == Volume }
		g.Mount = ""
		g.Files = slices.DeleteFunc(g.Files, isMounted)
		g.Tokens = slices.DeleteFunc(g.Tokens, isMounted)
	}

	if err := held.update(ctx, slices.Concat(g.Files, g.Tokens)); err != nil {
		return err
	}

	return held.recordGrant(g)
}
