package csi

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	spec "github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/scheduler"
)

const (
	// scanInterval is how often the directory of registrations is read. It has a few entries, and unlike a watch, a
	// reading is not lost when the directory is replaced.
	scanInterval = time.Second
	// maxRegistrations bounds the goroutines that a directory full of sockets costs.
	maxRegistrations = 256
)

// watchRegistry serves each socket of a registrar for as long as the file is there.
func (a *addon) watchRegistry(ctx context.Context) error {
	type served struct {
		file fs.FileInfo
		stop context.CancelFunc
	}

	var wg sync.WaitGroup
	defer wg.Wait()

	for known := map[string]served{}; ; {
		found := listSockets(a.kubelet.registry())
		for path, s := range known {
			// A registrar that restarts makes a new file, which may get the number of the old one.
			if now := found[path]; now == nil || !os.SameFile(now, s.file) || !now.ModTime().Equal(s.file.ModTime()) {
				s.stop()
				delete(known, path)
			}
		}

		for path, file := range found {
			if _, isServed := known[path]; !isServed {
				ctx, stop := context.WithCancel(ctx)
				known[path] = served{file, stop}
				wg.Go(func() { a.serveRegistrar(ctx, path) })
			}
		}

		if !retry.Sleep(ctx, scanInterval) {
			return nil
		}
	}
}

func listSockets(dir string) map[string]fs.FileInfo {
	found := map[string]fs.FileInfo{}
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error { // what cannot be read is gone
		if len(found) == maxRegistrations {
			return fs.SkipAll
		}
		if err != nil || entry.Type()&fs.ModeSocket == 0 || strings.HasPrefix(entry.Name(), ".") {
			return nil //nolint:nilerr // the other entries count
		}

		if file, err := entry.Info(); err == nil {
			found[path] = file
		}
		return nil
	})

	return found
}

// serveRegistrar offers the driver behind a socket to the scheduler whenever that driver answers, until ctx ends.
func (a *addon) serveRegistrar(ctx context.Context, socket string) {
	var accepted *pluginInfo
	a.repeatQuietly(ctx, socket, func() (err error) {
		var p *plugin
		if accepted == nil {
			accepted, p, err = a.shakeHands(ctx, socket)
		} else { // the driver has restarted. A refusal would end its registrar too.
			p, err = a.admitPlugin(ctx, *accepted)
		}
		if err != nil {
			return err
		}
		defer a.withdrawPlugin(p)

		// The kubelet never calls Probe, which may be costly or unready in a driver that serves only a node.
		for retry.Sleep(ctx, a.lease) {
			if _, err := p.node.NodeGetCapabilities(ctx, &spec.NodeGetCapabilitiesRequest{}); err != nil {
				return err
			}
		}

		return ctx.Err()
	})
}

// shakeHands asks a registrar for its driver, admits that, and tells the registrar the outcome.
func (a *addon) shakeHands(ctx context.Context, socket string) (*pluginInfo, *plugin, error) {
	if err := a.kubelet.checkNoKubelet(); err != nil { // one may have been installed since the node was opened
		return nil, nil, fmt.Errorf("using %s: %w", a.kubelet, err)
	}

	registrar := a.connect(socket)
	info, err := askInfo(ctx, registrar)
	if err != nil {
		return nil, nil, err
	}

	if info.kind != csiPluginType {
		a.log.Warn("a plugin is no CSI driver, and is ignored",
			"socket", socket, "type", fmt.Sprintf("%.40s", info.kind))
		<-ctx.Done()
		return nil, nil, ctx.Err()
	}

	var p *plugin
	refusal := info.check()
	if refusal == nil {
		info.endpoint = cmp.Or(info.endpoint, socket)
		p, refusal = a.admitPlugin(ctx, info)
	}

	err = notifyRegistrar(ctx, registrar, refusal)
	if refusal != nil {
		return nil, nil, refusal
	}
	if err != nil {
		a.withdrawPlugin(p)
		return nil, nil, err
	}

	return &info, p, nil
}

// admitPlugin makes a driver the node's. Of several with one name the latest counts, as while a driver is upgraded.
func (a *addon) admitPlugin(ctx context.Context, info pluginInfo) (*plugin, error) {
	p, err := inspectNode(ctx, a.connect(info.endpoint), info.name)
	if err != nil {
		return nil, err
	}

	p.Socket, p.isRegistered = info.endpoint, true
	a.mu.Lock()
	a.registered = append(a.registered, p)
	isHidden := a.isConfigured(p)
	a.mu.Unlock()

	if isHidden {
		a.log.Warn("a CSI driver that has registered is configured by its socket too, so its sidecars get no work",
			"driver", p.name)
	}

	if err := a.announce(p.name); err != nil {
		a.dropPlugin(p)
		return nil, err
	}

	return p, nil
}

// withdrawPlugin keeps the driver for unmounting, since a pod's registrar may end before its driver.
func (a *addon) withdrawPlugin(p *plugin) {
	a.mu.Lock()
	a.departed[p.name] = p
	a.mu.Unlock()

	a.dropPlugin(p)
}

func (a *addon) dropPlugin(p *plugin) {
	a.mu.Lock()
	a.registered = slices.DeleteFunc(a.registered, func(other *plugin) bool { return other == p })
	a.mu.Unlock()

	_ = a.announce(p.name) // what is left was accepted before, unless the node is closed
}

// isConfigured reports whether Config.Drivers has a driver that has registered. It needs mu.
func (a *addon) isConfigured(p *plugin) bool {
	return a.plugins[p.name] != nil || slices.ContainsFunc(a.Drivers, func(d Driver) bool {
		return d.Name == p.name || d.Socket == p.Socket
	})
}

// listRegistered returns the drivers that count, by name. It needs mu.
func (a *addon) listRegistered() map[string]*plugin {
	all := map[string]*plugin{}
	for _, p := range a.registered {
		if !a.isConfigured(p) {
			all[p.name] = p
		}
	}
	return all
}

// announce brings the node's row up to date after a change of the registered drivers with a name.
func (a *addon) announce(name string) error {
	a.announcing.Lock()
	defer a.announcing.Unlock()

	a.mu.Lock()
	all := a.listRegistered()
	a.mu.Unlock()

	p := all[name]
	if p == nil {
		delete(a.announced, name)
		if err := a.node.SetAttributes(withoutPluginLabel(name)); err != nil {
			return fmt.Errorf("removing the node's label: %w", err)
		}
		return a.setNodeDrivers(a.announced)
	}

	drivers := maps.Clone(a.announced)
	drivers[name] = state.NodeDriver{
		Name:         name,
		NodeID:       p.nodeID,
		TopologyKeys: slices.Sorted(maps.Keys(p.topology)),
		MaxVolumes:   int32(min(max(p.maxVolumes, 0), math.MaxInt32)),
	}
	if err := a.setNodeDrivers(drivers); err != nil {
		return fmt.Errorf("checking its answer to NodeGetInfo: %w", err)
	}

	a.announced = drivers
	return a.labelNode(p)
}

func (a *addon) setNodeDrivers(byName map[string]state.NodeDriver) error {
	var drivers []state.NodeDriver
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		drivers = append(drivers, byName[name])
	}
	return a.node.Internals().SetCSIDrivers(drivers)
}

// withoutPluginLabel leaves the driver's topology, as the kubelet does: the node is still where it was.
func withoutPluginLabel(driver string) func(*membership.Attributes) {
	return func(own *membership.Attributes) {
		if key := workload.LabelCSIDriver + driver; own.Labels[key] == string(workload.PluginProvider) {
			delete(own.Labels, key)
		}
	}
}

// labelNode refuses a topology that contradicts the node's labels, since volumes and pods rely on those.
func (a *addon) labelNode(p *plugin) error {
	var conflict error
	limit := scheduler.AttachLimit + p.name
	_, hasOperatorsLimit := a.node.Config().Resources[limit]

	err := a.node.SetAttributes(func(own *membership.Attributes) {
		conflict = nil
		for key, value := range p.topology {
			if before, has := own.Labels[key]; has && before != value {
				conflict = fmt.Errorf("its topology has %s=%.80s, and the node has the value %s", key, value, before)
				return
			}
		}

		labels := clusterparts.Labels{}
		maps.Copy(labels, own.Labels)
		maps.Copy(labels, p.topology)
		labels[workload.LabelCSIDriver+p.name] = string(workload.PluginProvider)
		own.Labels = labels

		if hasOperatorsLimit {
			return
		}

		resources := map[string]int64{}
		maps.Copy(resources, own.Resources)
		delete(resources, limit)
		if p.maxVolumes > 0 {
			resources[limit] = int64(a.announced[p.name].MaxVolumes)
		}
		own.Resources = resources
	})
	if err := cmp.Or(err, conflict); err != nil {
		return fmt.Errorf("labelling the node: %w", err)
	}

	return nil
}
