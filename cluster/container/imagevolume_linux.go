package container

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/bootid"
)

// pinnedImage is what an image volume has for all containers of its pod and for all their runs, wherever its tag moves.
// The pod's lease keeps the layers. A lease is not synced, so a pin counts only within one boot.
type pinnedImage struct {
	Boot   string   `json:"boot"`
	Layers []string `json:"layers"`
}

// fillImageVolumes pulls the images that the container mounts, and gives their sources the layers.
func (c *containerRun) fillImageVolumes(ctx context.Context, b *bundle) error {
	for _, source := range b.plan.Sources {
		if source.Image == nil {
			continue
		}

		v, _ := c.pod.Volume(source.Name)
		pin, err := c.pinImage(ctx, v)
		if err != nil {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}

		source.Image.Layers = pin.Layers
	}

	return nil
}

func (c *containerRun) pinImage(ctx context.Context, v workload.Volume) (pinnedImage, error) {
	file := filepath.Join(c.dir.Pod(c.id), "image-"+filepath.Base(v.Name)+".json")
	pin, isPinned := readPin(file)
	if isPinned {
		return pin, nil
	}

	img, err := c.pull(ctx, v.Image, v.PullPolicy)
	if err != nil {
		return pinnedImage{}, classifyPullError(err, image.Policy(v.PullPolicy))
	}

	err = c.use.inTurn(ctx, func() error {
		pin, isPinned = readPin(file) // another container may have been faster
		if isPinned {
			return nil
		}

		pin = pinnedImage{Boot: bootid.Read(), Layers: img.Layers}
		data, _ := json.Marshal(pin) // plain fields
		return atomicfile.Write(file, data)
	})

	return pin, err
}

// readPin takes a damaged file for a missing one.
func readPin(file string) (pin pinnedImage, found bool) {
	data, err := os.ReadFile(file)
	found = err == nil && json.Unmarshal(data, &pin) == nil && pin.Boot == bootid.Read()
	return pin, found
}
