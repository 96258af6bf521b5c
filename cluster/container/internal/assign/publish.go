package assign

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"github.com/clusterparts/clusterparts/membership"
)

// Publisher returns the loop that keeps a node's amounts equal to the numbers of its healthy devices. setAttributes is
// that of the node. The loop may be run again after an error.
func (a *Assigner) Publisher(setAttributes func(func(*membership.Attributes)) error) func(context.Context) error {
	published := map[string]bool{}

	// These are read in the loop, since addons that open later may add to them.
	readOwn := sync.OnceValues(func() (own map[string]int64, err error) {
		err = setAttributes(func(node *membership.Attributes) { own = maps.Clone(node.Resources) })
		a.noteCounted(own)
		return own, err
	})

	return func(ctx context.Context) error {
		own, err := readOwn()
		if err != nil {
			return fmt.Errorf("reading what the node offers: %w", err)
		}

		for {
			offered, changed := a.cfg.Inventory.Resources()
			if err := a.remember(offered); err != nil { // before a pod can come for them
				return err
			}

			amounts := map[string]int64{}
			for name := range published {
				amounts[name] = own[name]
			}
			for name, resource := range offered {
				amounts[name], published[name] = int64(resource.CountHealthy()), true
			}

			if err := offerAmounts(setAttributes, amounts); err != nil {
				return fmt.Errorf("offering the node's devices: %w", err)
			}

			select {
			case <-changed:
			case <-ctx.Done():
				return nil
			}
		}
	}
}

func (a *Assigner) noteCounted(own map[string]int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for name := range own {
		a.counted[name] = true
	}
}

func offerAmounts(setAttributes func(func(*membership.Attributes)) error, amounts map[string]int64) error {
	if len(amounts) == 0 {
		return nil
	}

	return setAttributes(func(node *membership.Attributes) {
		if node.Resources == nil {
			node.Resources = map[string]int64{}
		}
		maps.Copy(node.Resources, amounts)
	})
}
