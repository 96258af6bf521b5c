package csi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/errgroup"
)

// consumer is a pod that gets a volume, with the rules of the volume's driver. The rules are zero for a driver that is
// configured by its socket.
type consumer struct {
	pod      *workload.Pod
	rules    workload.CSIDriver
	isInline bool
	// hasGroup means that the driver was given the pod's group. It comes from the disk, since a pod that has outlived
	// the node's program is prepared again before its driver has registered.
	hasGroup bool
}

func (a *addon) readRules(ctx context.Context, driver string) (workload.CSIDriver, error) {
	row, err := workload.CSIDrivers(a.node.Share.KV).Get(ctx, driver, raftstore.Local())
	if ignoreNoRow(err) != nil {
		return row.Value, fmt.Errorf("reading the CSIDriver %s: %w", driver, err)
	}
	return row.Value, nil
}

// delegatesGroup reports whether the driver gives the files to the pod's group itself.
func (c consumer) delegatesGroup(p *plugin) bool {
	return p.isRegistered && p.can[spec.NodeServiceCapability_RPC_VOLUME_MOUNT_GROUP] && c.pod.Security.FSGroup != nil
}

func (c consumer) capability(p *plugin, v workload.PersistentVolume) *spec.VolumeCapability {
	capability := p.capability(v)
	if c.delegatesGroup(p) {
		capability.GetMount().VolumeMountGroup = strconv.Itoa(*c.pod.Security.FSGroup)
	}
	return capability
}

// keepsPermissions reports whether the runner must leave the files of a registered driver's volume as they are.
func (c consumer) keepsPermissions(v workload.PersistentVolume) bool {
	if isReadOnly(v) || c.hasGroup {
		return true
	}
	if c.rules.FSGroupPolicy != "" {
		return c.rules.FSGroupPolicy == "None"
	}

	hasOneNode := v.Modes == 0 || v.Modes&(workload.ReadWriteOnce|workload.ReadWriteOncePod) != 0
	return v.FSType == "" || !hasOneNode
}

// giveVolume tells the runner where a claim is mounted.
func (c consumer) giveVolume(r *runner.Running, v workload.PersistentVolume, claim, dir string) {
	dirs := map[string]string{claim: dir}
	maps.Copy(dirs, r.Volumes)
	r.Volumes = dirs

	if (v.IsExternal() || c.isInline) && c.keepsPermissions(v) {
		r.KeepPermissions = append(slices.Clip(r.KeepPermissions), claim)
	}
}

const tokensKey = reservedPrefix + "serviceAccount.tokens"

// publish mounts a volume for a pod. request has the paths and the context of the attachment.
func (a *addon) publish(
	ctx context.Context, p *plugin, v workload.PersistentVolume, c consumer, request *spec.NodePublishVolumeRequest,
) (err error) {
	request.VolumeId = v.Handle
	request.VolumeCapability = c.capability(p, v)
	request.Readonly = isReadOnly(v)
	request.VolumeContext = c.describe(v)

	request.Secrets, err = a.readSecret(ctx, v, "node-publish")
	if err != nil {
		return err
	}
	if err := a.addTokens(ctx, c, request); err != nil {
		return err
	}

	_, err = p.node.NodePublishVolume(ctx, request)
	return err
}

// describe returns the volume's context.
func (c consumer) describe(v workload.PersistentVolume) map[string]string {
	values := map[string]string{}
	maps.Copy(values, v.Attributes)
	if c.isInline { // the pod's author has written them, and must not pass for another pod
		maps.DeleteFunc(values, func(key, _ string) bool { return isReserved(key) })
	}

	if c.rules.PodInfo {
		values[reservedPrefix+"pod.name"] = c.pod.Name
		values[reservedPrefix+"pod.namespace"] = c.pod.Namespace
		values[reservedPrefix+"pod.uid"] = c.pod.UID()
		values[reservedPrefix+"serviceAccount.name"] = cmp.Or(c.pod.ServiceAccount, "default")
		values[reservedPrefix+"ephemeral"] = strconv.FormatBool(c.isInline)
	}

	return values
}

func (a *addon) addTokens(ctx context.Context, c consumer, request *spec.NodePublishVolumeRequest) error {
	if len(c.rules.Tokens) == 0 {
		return nil
	}
	if a.Tokens == nil {
		return errors.New("its driver asks for the pod's tokens, which this node does not provide")
	}

	tokens, err := a.Tokens(ctx, a.node, *c.pod, c.rules.Name)
	if err != nil {
		return fmt.Errorf("getting the pod's tokens for its driver: %w", err)
	}

	if !c.rules.TokensInSecrets {
		request.VolumeContext[tokensKey] = tokens
		return nil
	}

	if request.Secrets == nil {
		request.Secrets = map[string]string{}
	}
	request.Secrets[tokensKey] = tokens
	return nil
}

const republishInterval = time.Minute

// noteRepublish has republish called regularly until the pod's Undo, if the driver asks for that.
func (a *addon) noteRepublish(c consumer, volume string, republish func(context.Context) error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	key := c.pod.Key()
	if !c.rules.Republish {
		return
	}
	if a.republishers[key] == nil {
		a.republishers[key] = map[string]func(context.Context) error{}
	}
	a.republishers[key][volume] = republish
}

// republishAll leaves a volume as it is if the call fails: the pod runs on with the content that it has.
func (a *addon) republishAll(ctx context.Context) error {
	for retry.Sleep(ctx, republishInterval) {
		var calls errgroup.Group
		calls.SetLimit(16)

		for pod, volumes := range a.listRepublishers() {
			for volume, republish := range volumes {
				calls.Go(func() error {
					if err := republish(ctx); err != nil && ctx.Err() == nil {
						a.log.Warn("a CSI volume is not published again", "pod", pod, "volume", volume, "error", err)
					}
					return nil
				})
			}
		}

		_ = calls.Wait() // each has logged its error
	}

	return nil
}

func (a *addon) listRepublishers() map[string]map[string]func(context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	all := maps.Clone(a.republishers)
	for pod, volumes := range all {
		all[pod] = maps.Clone(volumes)
	}
	return all
}

// awaitRegistration waits for a driver whose pod starts together with the pods that need it, as after a reboot. The
// first wait of a pod is short, so that its status says why. Later ones are long, so that the pod starts as soon as
// the driver is there, and not after a backoff.
func (a *addon) awaitRegistration(ctx context.Context, c consumer, driver string) (*plugin, error) {
	a.mu.Lock()
	patience := time.Second + scanInterval
	if a.waiting[c.pod.Key()] {
		patience = a.Timeout
	}
	a.waiting[c.pod.Key()] = true
	a.mu.Unlock()

	p, err := a.awaitPlugin(ctx, driver, patience)
	switch {
	case err != nil && a.unusable != nil:
		return nil, fmt.Errorf("the driver %s cannot register with this node: %w", driver, a.unusable)
	case err != nil: // to move the pod would not bring the driver up sooner
		return nil, &runner.PodError{Err: fmt.Errorf("the driver %s has not registered with this node", driver)}
	case !p.isRegistered:
		return nil, fmt.Errorf("it needs the driver %s to register, and this node has that by its socket", driver)
	}

	return p, nil
}

func (a *addon) forgetPod(key string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.waiting, key)
	delete(a.republishers, key)
}
