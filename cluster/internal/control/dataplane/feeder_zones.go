package dataplane

import (
	"cmp"
	"context"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
)

func zoneOf(i state.NodeInfo) string {
	return cmp.Or(i.Labels[clusterparts.LabelZone], i.Status.Labels[clusterparts.LabelZone])
}

func (f *feeder) countCPU(i state.NodeInfo, sign int64) {
	if !i.Status.RunsPods || !i.Status.State.HasLease() {
		return
	}

	zone := zoneOf(i)
	f.zoneCPU[zone] += sign * i.Status.Resources["cpu"]
	if f.zoneCPU[zone] == 0 {
		delete(f.zoneCPU, zone)
	}
}

// feedOwnZone leaves the parts the zone of their configuration, until the operator labels the node.
func (f *feeder) feedOwnZone(i state.NodeInfo) error {
	given := i.Labels[clusterparts.LabelZone]
	if i.Name != f.Node || given == f.givenZone {
		return nil
	}

	if f.Proxy != nil {
		if err := f.Proxy.SetZone(context.Background(), zoneOf(i)); err != nil {
			return err
		}
	}

	f.Dialer.SetZone(zoneOf(i))
	f.givenZone = given
	return nil
}
