package loadbalancer

import (
	"context"
	"net/netip"

	"github.com/clusterparts/clusterparts/cluster"
)

// AddonWithStandby is Addon with a function in place of the announcer's SetStandby. cfg must have Announce.
func AddonWithStandby(cfg Config, setStandby func(context.Context, []netip.Addr) error) cluster.Addon {
	return cluster.Addon{Name: addonName, Open: func(n *cluster.Node) (cluster.Attachment, error) {
		a, err := open(cfg, n)
		if err != nil {
			return cluster.Attachment{}, err
		}

		a.standby.use(setStandby)
		return a.attachment(), nil
	}}
}
