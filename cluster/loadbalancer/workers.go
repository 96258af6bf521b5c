package loadbalancer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// offerValue is that of an announcer's key.
const offerValue = "{}"

// admitsWorker does not go by the labels that a worker gives itself.
func (a *addon) admitsWorker(n cluster.NodeInfo) bool {
	n.Status.Labels = nil
	return a.Workers.Matches(n.AllLabels())
}

// serveWorker lets a worker read the statuses, and offer itself as an announcer.
func (a *addon) serveWorker(ctx context.Context, worker string, c net.Conn) {
	reads := raftstore.Permissions{{Name: worker, Read: []string{statusPrefix}}}
	check := func(ctx context.Context, t raftstore.Txn) error {
		if row, err := a.node.Nodes.Get(ctx, worker, raftstore.Local()); err != nil || !a.admitsWorker(row.Value) {
			return fmt.Errorf("loadbalancer.Config.Workers of %s does not select %s", a.node.Name(), worker)
		}

		if len(t.Then) == 1 && t.Then[0].Key == announcerPrefix+worker {
			op := t.Then[0]
			if op.Kind == raftstore.DeleteKey ||
				op.Kind == raftstore.PutKey && op.Lease != 0 && string(op.Value) == offerValue {
				t.Then = nil
			}
		}

		return reads.Check([]string{worker}, t)
	}

	// It needs one lease. Earlier ones may have yet to run out.
	// The worker dials again.
	_ = a.node.Store.ServeGuest(ctx, c, raftstore.Guest{Name: addonName + "/" + worker, Check: check, Leases: 4})
}

// toServer is a network on which every address is the addon of a worker's server.
type toServer struct {
	clusterparts.Network // a client only dials
	node                 *cluster.Node
}

func (n toServer) DialContext(ctx context.Context, _, _ string) (net.Conn, error) {
	return n.node.DialAddon(ctx, "", addonName)
}

// announceAsWorker costs the servers nothing, and needs no privilege, until the worker is selected.
func (a *addon) announceAsWorker(ctx context.Context) error {
	isAdmitted := func() bool {
		row, err := a.node.Share.Nodes.Get(ctx, a.node.Name())
		return err == nil && a.admitsWorker(row.Value)
	}

	if !isAdmitted() {
		a.log.Info("this worker announces no addresses, since Config.Workers does not select it")
	}

	for !isAdmitted() {
		if a.Workers == nil {
			<-ctx.Done()
		}
		if !retry.Sleep(ctx, a.ttl) {
			return nil
		}
	}

	if err := a.openAnnouncer(); err != nil {
		return err
	}

	guest, err := client.Open(client.Config{
		Servers:     []string{"server:1"},
		OnlyServers: true,
		Network:     toServer{node: a.node},
		Timeout:     min(a.ttl/2, time.Minute),
	})
	if err != nil {
		return err
	}

	a.guest.Store(guest)
	defer a.guest.Store(nil)

	return errors.Join(a.announceOwn(ctx, guest), guest.Close())
}
