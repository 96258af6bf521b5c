package assign

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/membership"
)

// Node has the methods by which a node says what it offers.
type Node interface {
	SetAttributes(change func(*membership.Attributes)) error
	SetWithheld(resource string, amount int64) error
}

// Publisher returns the loop that keeps a node's amounts equal to the numbers of its healthy devices. The loop may be
// run again after an error.
func (a *Assigner) Publisher(node Node) func(context.Context) error {
	published := map[string]bool{}

	// These are read in the loop, since addons that open later may add to them.
	readOwn := sync.OnceValues(func() (own map[string]int64, err error) {
		err = node.SetAttributes(func(attributes *membership.Attributes) { own = maps.Clone(attributes.Resources) })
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

			if err := offerAmounts(node, amounts, offered); err != nil {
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

func offerAmounts(node Node, amounts map[string]int64, offered map[string]device.Resource) error {
	if len(amounts) == 0 {
		return nil
	}

	for name := range amounts {
		unhealthy := len(offered[name].Devices) - offered[name].CountHealthy()
		if err := node.SetWithheld(name, int64(unhealthy)); err != nil {
			return err
		}
	}

	return node.SetAttributes(func(attributes *membership.Attributes) {
		if attributes.Resources == nil {
			attributes.Resources = map[string]int64{}
		}
		maps.Copy(attributes.Resources, amounts)
	})
}
