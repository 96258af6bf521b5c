package orchestrator

import (
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/podtoken"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
)

// openAddons returns the built-in addons.
func (n *Node) openAddons() ([]cluster.Addon, error) {
	if err := n.openImages(); err != nil {
		return nil, err
	}

	containers, err := n.openContainers()
	if err != nil {
		return nil, err
	}

	if err := n.openRegistry(); err != nil {
		return nil, err
	}

	s := n.settings
	gateway := ingress.Config{HTTP: s.Gateway.HTTP, HTTPS: s.Gateway.HTTPS}
	if s.Gateway.ACME != "" {
		gateway.ACME = &ingress.ACME{Directory: s.Gateway.ACME}
	}

	addons := []cluster.Addon{containers.Addon(), n.Registry.Addon(), podtoken.Addon(), ingress.Addon(gateway)}
	if pool := s.Network.LoadBalancers; len(pool) > 0 {
		addons = append(addons, loadbalancer.Addon(loadbalancer.Config{Pool: pool}))
	}

	schedule, err := s.backupSchedule()
	if schedule != nil {
		addons = append(addons, backup.Addon(*schedule))
	}

	return addons, err
}

// openImages comes first, so its lock is the one that a second node in the directory meets.
func (n *Node) openImages() error {
	s := n.settings
	images, err := image.Open(image.Config{
		Dir:          s.path(imagesDir),
		Mirrors:      s.Containers.Mirrors,
		DockerConfig: s.Containers.DockerConfig,
		Logger:       n.log,
	})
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
	containers, err := container.Open(container.Config{
		Dir:            s.path(containersDir),
		Images:         n.Images,
		RuntimeClasses: s.Containers.RuntimeClasses,
		SeccompDir:     s.path(seccompDir),
		ServiceLinks:   true,
		Logger:         n.log,
	})
	if err != nil {
		return nil, fmt.Errorf("opening the container runner: %w", err)
	}

	n.closers = append(n.closers, containers.Close)
	return containers, nil
}

func (n *Node) openRegistry() error {
	opened, err := registry.Open(registry.Config{Dir: n.settings.path(registryDir), Images: n.Images, Logger: n.log})
	if err != nil {
		return fmt.Errorf("opening the registry: %w", err)
	}

	n.closers = append(n.closers, opened.Close)
	n.Registry = opened

	return nil
}

// mergeAddons lets the program's addons replace built-in ones, so that a new built-in addon breaks no program.
func mergeAddons(builtins, own []cluster.Addon) []cluster.Addon {
	isReplaced := func(builtin cluster.Addon) bool {
		return slices.ContainsFunc(own, func(addon cluster.Addon) bool { return addon.Name == builtin.Name })
	}

	return append(slices.DeleteFunc(builtins, isReplaced), own...)
}
