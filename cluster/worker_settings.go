package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/uplink"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A worker takes from its servers what its own Config leaves unset of Failover and PodNetwork. The data planes are
// built on those, so the worker needs them before it opens: from a file or, the first time, from a server.

// ownSettings are the fields of a worker's Config before any default is filled in.
type ownSettings struct {
	failover time.Duration
	network  PodNetwork
	addons   []Addon
}

func (o *ownSettings) hasAddon(name string) bool {
	return slices.ContainsFunc(o.addons, func(a Addon) bool { return a.Name == name })
}

// savedSettings is the file with the servers' settings.
type savedSettings struct {
	Version int    `json:"version"`
	Cluster string `json:"cluster"` // the ID of the store whose revision Settings has
	workerapi.Settings
}

const (
	settingsVersion = 1
	maxSettingsWait = 5 * time.Second
)

func (w *worker) settingsPath() string { return filepath.Join(workerDir(w.cfg.Dir), "settings.json") }

// adoptSettings leaves the defaults in place if no server tells its settings in time.
func (w *worker) adoptSettings() error {
	if err := w.loadSettings(); err != nil {
		return err
	}

	if w.saved == nil {
		w.fetchSettings()
	}

	if w.saved != nil {
		cfg, err := w.mergeSettings(&w.saved.Settings)
		if err != nil {
			return err
		}
		w.cfg, w.timings = cfg, timing.For(cfg.Failover)
	}

	w.openedWith = workerapi.NewSettings(w.cfg.Failover, w.cfg.PodNetwork)
	return nil
}

func (w *worker) loadSettings() error {
	path := w.settingsPath()
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cluster: reading the settings that the worker has from its servers: %w", err)
	}

	var saved savedSettings
	err = json.Unmarshal(data, &saved)
	switch {
	case saved.Version > settingsVersion:
		return fmt.Errorf("cluster: %s has format version %d, and this program reads %d: %w",
			path, saved.Version, settingsVersion, raftstore.ErrVersion)
	case err != nil || !isValidFailover(saved.Failover):
		w.log.Warn("the saved settings of the servers are damaged; the next server replaces them", "file", path)
	default:
		w.saved = &saved
	}

	return nil
}

func (w *worker) fetchSettings() {
	ctx, cancel := context.WithTimeout(w.ctx, min(credentialsPatience(w.timings), maxSettingsWait))
	defer cancel()

	welcome := uplink.Greet(ctx, uplink.Config{
		Hello:       w.makeHello(),
		Join:        w.cfg.Join,
		Network:     w.cfg.Network,
		Credentials: w.key,
		Share:       new(feed.Share),
		Logger:      slog.New(slog.DiscardHandler), // the worker's own uplink meets the same faults
	})
	if welcome.Settings == nil || !isValidFailover(welcome.Settings.Failover) {
		return
	}

	if err := w.saveSettings(welcome); err != nil {
		w.log.Warn("the worker starts with the defaults", "error", err)
	}
}

func (w *worker) saveSettings(welcome workerapi.Welcome) error {
	next := &savedSettings{settingsVersion, welcome.Cluster, *welcome.Settings}
	data, _ := json.Marshal(next) // plain fields
	if err := atomicfile.WriteSynced(w.settingsPath(), data); err != nil {
		return fmt.Errorf("saving the settings of the servers: %w", err)
	}

	w.saved = next
	return nil
}

// mergeSettings returns the worker's Config with the servers' values for the fields that the worker has left unset.
func (w *worker) mergeSettings(servers *workerapi.Settings) (Config, error) {
	cfg := w.cfg
	cfg.Failover = cmp.Or(w.own.failover, servers.Failover)
	cfg.PodNetwork = w.own.network

	p := &cfg.PodNetwork
	if p.Mode == "" { // a program that has chosen the mode may have chosen false too
		p.Mode, p.Masquerade = servers.Mode, servers.Masquerade
	}

	if p.Mode == servers.Mode { // otherwise the servers refuse the worker
		w.fillPodNetwork(p, servers)
	}

	errs := validation.FieldErrors{Object: "cluster.Config"}
	errs.AddErrors("PodNetwork.", cfg.completePodNetwork())
	return cfg, errs.Err()
}

func (w *worker) fillPodNetwork(p *PodNetwork, servers *workerapi.Settings) {
	if len(p.Pods) == 0 {
		p.Pods = servers.Pods
	}
	if len(p.Services) == 0 {
		p.Services = servers.Services
	}

	p.NodeBits = cmp.Or(p.NodeBits, servers.NodeBits)
	p.Ports = cmp.Or(p.Ports, servers.Ports)
	p.MTU = cmp.Or(p.MTU, servers.MTU)

	// A node has only one tunnel.
	if !w.own.hasAddon("wireguard") {
		p.VXLAN.Mode = cmp.Or(p.VXLAN.Mode, servers.VXLAN.Mode)
		p.VXLAN.Port = cmp.Or(p.VXLAN.Port, servers.VXLAN.Port)
	}
}

// limitMTU drops an MTU of the servers that is more than the worker's own link carries.
func (w *worker) limitMTU() error {
	network := &w.cfg.PodNetwork
	if w.own.network.MTU != 0 || network.MTU == 0 {
		return nil
	}

	for _, a := range w.listMachineAddrs() {
		if a.addr == w.addr.Addr() && a.link.MTU < network.MTU {
			network.MTU = 0
		}
	}

	return nil
}

// followSettings is the uplink's Welcomed. An error ends a worker that has had no server yet.
func (w *worker) followSettings(welcome workerapi.Welcome) error {
	servers := welcome.Settings
	if !isValidFailover(servers.Failover) || w.isSuperseded(welcome) {
		return nil
	}

	changes, err := w.saveAndCompare(welcome)
	switch {
	case err != nil:
		w.reportOutdated(subjectSettings, "it cannot follow the settings of its servers: "+err.Error())
	case len(changes) > 0:
		if err := w.checkLateSettings(servers); err != nil {
			w.stopForFault(err)
			return err
		}
		w.askToReopen(subjectSettings, "its servers have changed their "+strings.Join(changes, " and "))
	default:
		w.reportOutdated(subjectSettings, "")
	}

	w.reportMissingTunnel(servers)

	w.isRefused.Store(len(changes) > 0 && welcome.Failure != nil)
	if w.isRefused.Load() {
		return fmt.Errorf("%w: %w", ErrOutdated, welcome.Failure)
	}
	if welcome.Failure != nil {
		return nil
	}

	return w.checkOwnServices(welcome)
}

// checkLateSettings is for a new worker that has opened before any server answered. The next Open would check nothing,
// since the worker has its share by then.
func (w *worker) checkLateSettings(servers *workerapi.Settings) error {
	cfg, err := w.mergeSettings(servers)
	if err != nil {
		return err
	}
	return w.checkNetworkIfNew(cfg.PodNetwork)
}

// isSuperseded reports whether a server has accepted the worker, and was started before the one whose settings are
// saved. Otherwise workers would go back and forth while the servers are restarted one by one.
func (w *worker) isSuperseded(welcome workerapi.Welcome) bool {
	return w.saved != nil && welcome.Failure == nil &&
		w.saved.Cluster == welcome.Cluster && welcome.Settings.Revision < w.saved.Revision
}

// saveAndCompare returns the names of the settings that the next Open would change.
func (w *worker) saveAndCompare(welcome workerapi.Welcome) ([]string, error) {
	if w.saved == nil || w.saved.Cluster != welcome.Cluster || len(w.saved.ListChanges(welcome.Settings)) > 0 {
		if err := w.saveSettings(welcome); err != nil {
			return nil, err
		}
	}

	cfg, err := w.mergeSettings(welcome.Settings)
	if err != nil {
		return nil, err
	}

	next := workerapi.NewSettings(cfg.Failover, cfg.PodNetwork)
	w.inherit(&next, welcome.Settings)
	if w.takesTunnel(welcome.Settings) {
		next.Tunnel = welcome.Settings.Tunnel
	}

	return w.openedWith.ListChanges(&next), nil
}

// checkOwnServices refuses ranges that leave out services. The servers check the mode and the ranges of pods. A worker
// that runs already only gets a warning, since it still serves the services that it has.
func (w *worker) checkOwnServices(welcome workerapi.Welcome) error {
	own, servers := w.own.network.Services, welcome.Settings.Services
	if len(own) == 0 || workerapi.Covers(own, servers) {
		return nil
	}

	if w.uplink.Stats().Connects == 0 {
		return configFault("PodNetwork.Services", fmt.Sprintf(
			"is %v; the server %s has %v; leave it out to take the servers' ranges", own, welcome.Server, servers))
	}

	w.reportOutdated(subjectSettings, fmt.Sprintf(
		"its own ranges of services are %v, and its servers have %v; leave its own out, and restart it", own, servers))
	return nil
}

// inherit copies those of the servers' settings that the worker takes only because its WorkerConfig says so.
func (w *worker) inherit(own, servers *workerapi.Settings) {
	if w.parts.Worker.InheritMasquerade && own.Mode == servers.Mode {
		own.Masquerade = servers.Masquerade
	}
	if w.parts.Worker.InheritExternalIPs {
		own.ExternalIPs = servers.ExternalIPs
	}
}

// adoptInherited comes after Tune, which fills WorkerConfig.
func (w *worker) adoptInherited() {
	if w.parts.Proxy == nil || len(w.parts.Proxy.External) > 0 {
		w.parts.Worker.InheritExternalIPs = false
	}
	if w.saved == nil {
		return
	}

	w.inherit(&w.openedWith, &w.saved.Settings)
	w.cfg.PodNetwork.Masquerade = w.openedWith.Masquerade

	if w.parts.Worker.InheritExternalIPs {
		proxy := *w.parts.Proxy // Tune may give the same one to the next Open
		proxy.External = w.openedWith.ExternalIPs
		w.parts.Proxy = &proxy
	}
}
