package orchestrator

import (
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
)

type containerSettings struct {
	RuntimeClasses map[string]string   `json:"runtimeClasses"`
	Mirrors        map[string][]string `json:"mirrors"`
	DockerConfig   string              `json:"dockerConfig"`
}

// openContainerAddons returns the container runner and the registry.
func (n *Node) openContainerAddons() ([]cluster.Addon, error) {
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

	return []cluster.Addon{containers.Addon(), n.Registry.Addon()}, nil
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
