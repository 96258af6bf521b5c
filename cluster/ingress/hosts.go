package ingress

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// hostHold is how long a namespace stays an owner of a host that it no longer uses. That covers a chart that is
// installed again.
const hostHold = 10 * time.Minute

// hostRecords are the owners of hosts, as the store has them. The feeder's mu guards them.
type hostRecords struct {
	byHost map[string]schema.HostRecord
	// areComplete is false after an upgrade, until all who use a host then are recorded as its owners.
	areComplete bool
	// hasChanged says that the controller has yet to get them.
	hasChanged bool
}

func hostOfKey(key string) string {
	if key == schema.AnyHost {
		return ""
	}
	return key
}

func (f *feeder) setHostRecord(e entry) {
	var record schema.HostRecord
	err := json.Unmarshal(e.value, &record)
	if err == nil {
		// An invalid one would make the controller refuse all others.
		alone := kube.Boundary{Owners: map[string][]string{hostOfKey(e.key): slices.Collect(maps.Keys(record.Owners))}}
		err = alone.Validate()
	}

	if err != nil {
		f.log.Warn("a row cannot be read", "host", e.key, "error", err)
		return
	}

	f.hosts.byHost[hostOfKey(e.key)] = record
	f.hosts.hasChanged, f.isDirty = true, true
}

func (f *feeder) deleteHostRecord(key string) {
	delete(f.hosts.byHost, hostOfKey(key))
	f.hosts.hasChanged, f.isDirty = true, true
}

func (f *feeder) setRecordsComplete(areComplete bool) {
	f.hosts.areComplete = areComplete
	f.hosts.hasChanged, f.isDirty = true, true
}

// updateBoundary gives the controller Config.Boundary with the recorded owners. It needs mu.
func (f *feeder) updateBoundary() {
	if !f.hosts.hasChanged {
		return
	}
	f.hosts.hasChanged = false

	boundary := f.Boundary
	boundary.Owners = make(map[string][]string, len(f.hosts.byHost))
	for host, record := range f.hosts.byHost {
		boundary.Owners[host] = slices.Sorted(maps.Keys(record.Owners))
	}

	maps.Copy(boundary.Owners, f.Boundary.Owners)
	if !f.hosts.areComplete {
		boundary.Hosts = kube.OpenHosts
	}

	f.options.Boundary = &boundary
	_ = f.controller.SetBoundary(&boundary) // it is valid, so this fails only when the controller is closed
}

// completeEmptyRecordsTx spares a new cluster the time in which hosts are open.
func (a *addon) completeEmptyRecordsTx(tx *raftstore.Tx) {
	if _, err := tx.Get(schema.HostsRecorded); err == nil {
		return
	}

	for _, prefix := range [...]string{a.node.RouteObjects.Prefix(), a.node.Routes.Prefix()} {
		for range tx.Range(raftstore.Range{Prefix: prefix, KeysOnly: true, Limit: 1}) {
			return
		}
	}

	tx.Put(schema.HostsRecorded, nil)
}

// hostPlan is what the leader is to write of the records.
type hostPlan struct {
	changed    map[string]schema.HostRecord // one without owners is deleted
	completes  bool                         // schema.HostsRecorded follows
	nextExpiry time.Time                    // of a hold; zero: there is none
}

// planRecords brings the records in line with a translation.
func (h *hostRecords) planRecords(uses map[string]kube.HostUse, now time.Time) hostPlan {
	plan := hostPlan{changed: map[string]schema.HostRecord{}, completes: !h.areComplete}
	for host, use := range uses {
		stored, owners := h.byHost[host].Owners, map[string]time.Time{}
		for _, namespace := range use.Owners {
			idleSince, isStored := stored[namespace]
			switch {
			case slices.Contains(use.Users, namespace):
				owners[namespace] = time.Time{}
			case isStored && (idleSince.IsZero() || idleSince.Sub(now) > hostHold): // or by a clock that was ahead
				owners[namespace] = now // the write brings another plan
			case isStored && now.Sub(idleSince) < hostHold:
				owners[namespace] = idleSince
				if expiry := idleSince.Add(hostHold); plan.nextExpiry.IsZero() || expiry.Before(plan.nextExpiry) {
					plan.nextExpiry = expiry
				}
			}
		}

		if !maps.EqualFunc(stored, owners, time.Time.Equal) {
			plan.changed[host] = schema.HostRecord{Owners: owners}
		}
	}

	return plan
}

const recordsPerWrite = 256

// writeRecords returns when this node's gateway has the records, so that the next plan begins with them.
func (l *leader) writeRecords(ctx context.Context, plan hostPlan) error {
	if len(plan.changed) == 0 && !plan.completes {
		return nil
	}

	var rev raftstore.Revision
	var err error
	fenced := raftstore.If(l.held.Fence())
	for hosts := range slices.Chunk(slices.Sorted(maps.Keys(plan.changed)), recordsPerWrite) {
		rev, err = l.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
			for _, host := range hosts {
				putRecordTx(tx, host, plan.changed[host])
			}
			return nil
		}, fenced)
		if err != nil {
			return fmt.Errorf("recording the owners of hosts: %w", err)
		}
	}

	if plan.completes {
		// A gateway follows each table on its own, so all must have the records before one can see this key.
		if err := l.node.WaitRevision(ctx, rev); err != nil {
			return fmt.Errorf("waiting for the gateways to have the owners of hosts: %w", err)
		}

		rev, err = l.node.Store.Put(ctx, schema.HostsRecorded, nil, fenced)
		if err != nil {
			return fmt.Errorf("marking the owners of hosts as recorded: %w", err)
		}
	}

	return l.waitOwnGateway(ctx, rev)
}

// publishReservedHosts lets Kubernetes' API warn of the hosts in Config.Boundary, which have no record until they are
// used.
func (l *leader) publishReservedHosts(ctx context.Context) error {
	var reserved []byte
	if len(l.Boundary.Owners) > 0 {
		reserved, _ = json.Marshal(l.Boundary.Owners) // plain fields
	}

	// A row that cannot be read is written again.
	stored, _ := l.node.Store.Get(ctx, schema.HostsReserved, raftstore.Local())
	if bytes.Equal(stored.Value, reserved) {
		return nil
	}

	_, err := l.node.Store.Put(ctx, schema.HostsReserved, reserved, raftstore.If(l.held.Fence()))
	if err != nil && !errors.Is(err, raftstore.ErrTooLarge) { // the gateways do not need the row
		return fmt.Errorf("publishing the reserved hosts: %w", err)
	}

	return nil
}

func putRecordTx(tx *raftstore.Tx, host string, record schema.HostRecord) {
	if len(record.Owners) == 0 {
		tx.Delete(schema.HostKey(host))
		return
	}

	data, _ := json.Marshal(record) // plain fields
	tx.Put(schema.HostKey(host), data)
}

// checkOrder returns why a namespace gets no certificate for a host, or "". A rule for the wildcard above the host
// counts, unless the host is another's.
func checkOrder(b *kube.Boundary, uses map[string]kube.HostUse, namespace, host string) string {
	_, domain, _ := strings.Cut(host, ".")
	exact, wildcard := uses[host], uses["*."+domain]

	owners := exact.Owners
	if len(owners) == 0 {
		owners = wildcard.Owners
	}

	switch {
	case !slices.Contains(exact.Users, namespace) && !slices.Contains(wildcard.Users, namespace):
		return "the namespace has no rule for the host " + host
	case !slices.Contains(owners, namespace) && !slices.Contains(b.TrustedNamespaces, namespace):
		return "the host " + host + " belongs to another namespace"
	}

	return ""
}
