package ingress

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// leader is the addon during a term of its election.
type leader struct {
	*feeder
	held     *raftstore.Held
	gateways *table.Cache[presence]
	issuer   *issuer
}

func (a *addon) lead(ctx context.Context, held *raftstore.Held) (err error) {
	l := &leader{feeder: a.feeder.Load(), held: held}
	l.issuer = newIssuer(l.feeder, held)

	l.gateways, err = table.OpenCache(ctx, a.presences())
	if err != nil {
		return err
	}
	defer l.gateways.Close()

	if err := a.waitOwnGateway(ctx, held.Since()); err != nil {
		return err
	}

	a.leads.Store(true)
	defer a.leads.Store(false)

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		for ev, err := range l.gateways.Watch(ctx) {
			if err != nil {
				return err
			}
			if ev.Op != clusterparts.Progress {
				chans.Signal(l.synced)
			}
		}
		return clusterparts.ErrWatchEnded
	})

	g.Go(func() error { return a.nameGatewaysOfWorkers(ctx) })

	// It calls the application's hooks.
	g.Go(func() error { return retry.CatchPanic(func() error { return l.keepStatuses(ctx) }) })
	if a.ACME != nil {
		g.Go(func() error { return l.issuer.run(ctx) })
	}

	return g.Wait()
}

func (l *leader) keepStatuses(ctx context.Context) error {
	if err := l.publishReservedHosts(ctx); err != nil {
		return err
	}

	var holdEnds <-chan time.Time
	for {
		select {
		case <-l.synced:
		case <-holdEnds:
		case <-ctx.Done():
			return ctx.Err()
		}

		began := time.Now()
		reports, hosts, err := l.report()
		if err != nil {
			return err
		}

		// A report translates all objects, and holds up the feeder.
		pause := max(10*time.Millisecond, 4*time.Since(began))

		// Before the statuses, so that a route that is Serving has its hosts.
		if err := l.writeRecords(ctx, hosts); err != nil {
			return err
		}
		if !hosts.nextExpiry.IsZero() {
			holdEnds = time.After(time.Until(hosts.nextExpiry))
		}

		reports = slices.DeleteFunc(reports, report.isStored)
		l.logCertificateProblems(reports)
		if len(reports) > 0 {
			// The feeder's revision would not do: it is that of its slowest table, and a report may be of a newer row.
			if err := l.node.WaitRevision(ctx, l.node.Store.Revision()); err != nil {
				return err
			}
		}

		for batch := range slices.Chunk(reports, 8) { // of rows that may have 100 KiB each
			if err := l.writeStatuses(ctx, batch); err != nil {
				return err
			}
		}

		retry.Sleep(ctx, pause)
	}
}

func (l *leader) logCertificateProblems(reports []report) {
	for _, r := range reports {
		for _, problem := range r.status.Problems {
			if r.status.Causes[problem] == cause.NoCertificate &&
				!slices.Contains(r.source.stored.Problems, problem) {
				l.log.Info("an object lacks a certificate", "object", r.source.rowKey, "problem", problem)
			}
		}
	}
}

func (r report) isStored() bool {
	now, _ := json.Marshal(r.status) // plain fields
	stored, _ := json.Marshal(r.source.stored)
	return bytes.Equal(now, stored)
}

// statusRow is what the rows of routes and objects share. Table.Update keeps the rest.
type statusRow struct {
	workload.RouteVersion
	Status workload.RouteStatus `json:"status,omitzero"`
}

// writeStatuses passes over a row that has changed, for which another report follows.
func (l *leader) writeStatuses(ctx context.Context, reports []report) error {
	objects := table.New[statusRow](l.node.Store, l.node.RouteObjects.Prefix())
	routes := table.New[statusRow](l.node.Store, l.node.Routes.Prefix())
	_, err := l.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		for _, r := range reports {
			rows := objects
			if r.source.route != nil {
				rows = routes
			}

			err := rows.UpdateTx(tx, r.source.rowKey, func(row *statusRow) error {
				if row.Generation == r.source.Generation && row.Created.Equal(r.source.Created) {
					row.Status = r.status
				}
				return nil
			})

			if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
				return err
			}
		}

		return nil
	}, raftstore.If(l.held.Fence()))

	if !errors.Is(err, raftstore.ErrTooLarge) {
		return err
	}
	if len(reports) == 1 {
		l.log.Warn("a row has no room for its status", "key", reports[0].source.rowKey)
		return nil
	}

	return errors.Join(l.writeStatuses(ctx, reports[:1]), l.writeStatuses(ctx, reports[1:]))
}
