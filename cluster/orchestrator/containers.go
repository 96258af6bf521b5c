package orchestrator

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/dns"
)

// openContainerAddons returns the container runner and the registry.
func (n *Node) openContainerAddons() ([]cluster.Addon, error) {
	if err := checkNotSuperseded(n.settings); err != nil {
		return nil, err
	}
	if err := n.openImages(); err != nil {
		return nil, err
	}

	containers, err := n.openContainers()
	if err != nil {
		return nil, err
	}

	if err := n.takeOverFromOriginal(); err != nil {
		return nil, err
	}
	if err := n.openRegistry(); err != nil {
		return nil, err
	}

	return []cluster.Addon{containers.Addon(), n.Registry.Addon()}, nil
}

// openImages comes first, so its lock is the one that a second node in the directory meets.
func (n *Node) openImages() error {
	s := n.settings
	cfg, err := s.Containers.imageConfig()
	if err != nil {
		return err
	}
	cfg.Dir = s.path(imagesDir)
	cfg.Logger = n.log

	images, err := image.Open(cfg)
	if errors.Is(err, image.ErrLocked) {
		return fmt.Errorf("a node is running in %s already", s.Dir)
	}
	if err != nil {
		return fmt.Errorf("opening the node's images: %w", err)
	}

	n.closers = append(n.closers, images.Close)
	n.Images = images

	return nil
}

func (n *Node) openContainers() (*container.Runtime, error) {
	s := n.settings
	n.Devices = new(device.Inventory)

	cfg := s.Containers.runtimeConfig(s.path(containersDir))
	cfg.Devices = n.Devices
	cfg.Images = n.Images
	cfg.LogDir = s.Logs.dirForShippers()
	cfg.SeccompDir = s.path(seccompDir)
	cfg.Logger = n.log

	containers, err := container.Open(cfg)
	if errors.Is(err, container.ErrMoved) {
		return nil, fmt.Errorf("%w\n%s\nIf the files are as you want them, as after restoring a backup, "+
			`run "%s stop" and start the node`, err, n.program.adviseCopyingAgain(), n.program.Name)
	}
	if err != nil {
		return nil, fmt.Errorf("opening the container runner: %w", err)
	}

	n.closers = append(n.closers, containers.Close)
	n.containers = containers

	return containers, nil
}

// addSupervisor reports an outdated container supervisor. One that still starts containers counts as no problem.
func (r *statusReport) addSupervisor() {
	switch containers, _ := r.stats.Addons["containers"].(container.Stats); {
	case containers.KeeperTooOld:
		r.addRemark(codeSupervisorTooOld,
			"The container supervisor of this node is outdated, and starts no container. Drain the node to replace it.")
	case containers.KeeperOutdated:
		r.addRemark("", "The container supervisor of this node is outdated. Drain the node to replace it.")
	}
}

func (n *Node) openRegistry() error {
	cfg, err := n.settings.Containers.Pushed.registryConfig()
	if err != nil {
		return err
	}
	cfg.Dir = n.settings.path(registryDir)
	cfg.Images = n.Images
	cfg.Logger = n.log

	opened, err := registry.Open(cfg)
	if err != nil {
		return fmt.Errorf("opening the registry: %w", err)
	}

	n.closers = append(n.closers, opened.Close)
	n.Registry = opened

	return nil
}

// withRegistryHandler adds the registry to the handlers of the API, unless the program serves that path itself.
func (n *Node) withRegistryHandler(handlers []apiserver.PathHandler) []apiserver.PathHandler {
	const path = "/v2/"
	if slices.ContainsFunc(handlers, func(h apiserver.PathHandler) bool { return h.Path == path }) {
		return handlers
	}

	return append(slices.Clone(handlers), apiserver.PathHandler{
		Path:       path,
		Host:       registry.Host,
		Group:      registry.APIGroup,
		Resource:   registry.APIResource,
		Describe:   registry.Describe,
		Handler:    n.Registry.Handler(apiserver.Allows),
		WriteError: registry.WriteError,
	})
}

// nameRegistry lets pods find the registry, which the API serves, under the name that its images have. A program's own
// entry for that name stays.
func nameRegistry(parts *cluster.Parts) {
	if parts.DNS == nil || parts.Zone == nil {
		return
	}

	hosts := map[string][]dns.Record{}
	if parts.DNS.Hosts[registry.Host+"."] == nil {
		hosts[registry.Host] = []dns.Record{{Type: "CNAME", Data: "kubernetes.default.svc." + parts.Zone.Origin}}
	}

	maps.Copy(hosts, parts.DNS.Hosts)
	parts.DNS.Hosts = hosts
}
