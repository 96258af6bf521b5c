package keeper

import (
	"fmt"
	"os"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
)

func (s Source) isImage() bool { return s.Image != nil }

// allLayers returns the layers of the run's root and of its image volumes.
func (p Plan) allLayers() []string {
	layers := slices.Clone(p.Layers)
	for _, source := range p.Sources {
		if source.isImage() {
			layers = append(layers, source.Image.Layers...)
		}
	}
	return layers
}

// cloneImages is cloneSources for the images. It is for a thread with a mount namespace of its own.
func (r *run) cloneImages(trees files) (err error) {
	for i, source := range r.plan.Sources {
		if !source.isImage() {
			continue
		}

		index := strconv.Itoa(i)
		trees[index], err = r.cloneImage(source, r.path("image-"+index))
		if err != nil {
			return fmt.Errorf("volume %s: %w", source.Name, err)
		}
	}

	return nil
}

func (r *run) cloneImage(source Source, target string) (*os.File, error) {
	if err := os.MkdirAll(target, 0o755); err != nil {
		return nil, err
	}

	// An overlay without an upper directory needs two layers. A single layer will not do alone: it may have whiteouts.
	layers := source.Image.Layers
	for len(layers) < 2 {
		empty := fmt.Sprint(target, "-empty-", len(layers))
		if err := os.MkdirAll(empty, 0o755); err != nil {
			return nil, err
		}
		if err := os.Chmod(empty, 0o755); err != nil {
			return nil, err
		}
		layers = slices.Concat([]string{empty}, layers)
	}

	if err := (overlay.Stack{Layers: layers, UserXattrs: r.plan.UserXattrs}).Mount(target); err != nil {
		return nil, err
	}

	return Source{Name: source.Name, Path: target, SubPath: source.SubPath}.clone("")
}
