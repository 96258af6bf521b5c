package dispatcher

import (
	"context"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podorigin"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// newHandlers returns all that a worker can call.
func newHandlers() workerapi.Handlers[*session] {
	h := workerapi.Handlers[*session]{}
	handleUntimed(h, workerapi.Register, 1, (*session).registerNode)
	handleMethod(h, workerapi.Renew, 0, (*session).renewLease)
	handleUntimed(h, workerapi.SetUp, 1, (*session).setNodeUp)
	handleMethod(h, workerapi.SetAttributes, 1, (*session).setNodeAttributes)
	handleMethod(h, workerapi.SetAway, 1, (*session).setNodeAway)
	handleMethod(h, workerapi.Remove, 1, (*session).removeNode)
	handleMethod(h, workerapi.Report, 1, (*session).reportPod)
	handleMethod(h, workerapi.Release, 1, (*session).releasePod)
	handleMethod(h, workerapi.Evict, 1, (*session).evictPod)
	handleMethod(h, workerapi.ExplainWait, 1, (*session).explainWait)
	handleMethod(h, workerapi.ReportMetric, 1, (*session).reportPodMetric)
	handleMethod(h, workerapi.Tell, 1, (*session).takeEvents)
	handleMethod(h, workerapi.Sync, 1, (*session).syncFeed)
	handleMethod(h, workerapi.Settle, 1, (*session).settleChange)
	handleMethod(h, workerapi.SurveyStorage, costOfShare, (*session).surveyStorage)
	handleMethod(h, workerapi.EnterFinding, 10, (*session).enterFinding)
	handleMethod(h, workerapi.AddNamespace, 1, (*session).addNamespace)
	handleMethod(h, workerapi.StoreWaiting, 0, (*session).readStoreWaiting)
	handleMethod(h, workerapi.JudgeClock, 0, (*session).judgeClock)
	handleMethod(h, workerapi.ConfirmMajority, 0, (*session).confirmMajority)
	handleMethod(h, workerapi.HasController, 1, (*session).hasController)
	return h
}

// handleMethod is handleUntimed with a time limit, since the worker does not say when it gives up.
func handleMethod[Args, Result any](
	h workerapi.Handlers[*session],
	m workerapi.Method[Args, Result],
	cost int,
	serve func(*session, context.Context, Args) (Result, error),
) {
	handleUntimed(h, m, cost, func(s *session, ctx context.Context, args Args) (Result, error) {
		ctx, cancel := context.WithTimeout(ctx, s.cfg.Timings.Failover)
		defer cancel()

		if cost == 0 {
			ctx = retry.HideDeadline(ctx)
		}
		return serve(s, ctx, args)
	})
}

// handleUntimed adds a handler that costs so many tokens of the worker's budget. One that costs none is never held up
// by its writes, and never shed. The handler runs until the connection ends, as suits a call that the worker would
// only repeat.
func handleUntimed[Args, Result any](
	h workerapi.Handlers[*session],
	m workerapi.Method[Args, Result],
	cost int,
	serve func(*session, context.Context, Args) (Result, error),
) {
	workerapi.Handle(h, m, serve)
	unpaid := h[byte(m)]
	h[byte(m)] = func(s *session, ctx context.Context, args []byte) (any, error) {
		budget := s.budget
		if cost == 0 {
			budget = s.upkeep
		}
		if err := budget.takeTokens(ctx, max(cost, 1)+len(args)/bytesPerToken); err != nil {
			return nil, err
		}
		result, err := unpaid(s, ctx, args)
		return result, s.hideOwnEnd(err)
	}
}

func (s *session) answerCall(ctx context.Context, request []byte) []byte {
	return s.handlers.Answer(ctx, s, request)
}

// promiseRevision sees to it that the worker's feed reaches the revision of a call's result. A feed that is yet to
// begin will.
func (s *session) promiseRevision(rev raftstore.Revision, err error) (raftstore.Revision, error) {
	s.promised.Set(rev)
	if f := s.feed.Get(); f != nil && err == nil {
		f.Promise(rev)
	}
	return rev, err
}

func (s *session) syncFeed(ctx context.Context, rev raftstore.Revision) (raftstore.Revision, error) {
	if err := s.cfg.Store.WaitRevision(ctx, rev); err != nil {
		return 0, err
	}
	return s.promiseRevision(s.cfg.Store.Revision(), nil)
}

func (s *session) readStoreWaiting(context.Context, workerapi.None) (string, error) {
	return s.cfg.Store.Stats().Waiting, nil
}

func (s *session) confirmMajority(ctx context.Context, none workerapi.None) (workerapi.None, error) {
	_, err := s.cfg.Store.Get(ctx, schema.Settings)
	return none, err
}

// hasController tells a worker nothing about the pods of other nodes.
func (s *session) hasController(ctx context.Context, podKey string) (bool, error) {
	row, err := schema.Unchecked[workload.Pod](s.cfg.Store, schema.Pods).Get(ctx, podKey)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return false, err
	}
	if row.Value.Status.Node != s.worker {
		return false, nil
	}

	return podorigin.HasController(ctx, s.cfg.Store, podKey)
}

func (s *session) judgeClock(_ context.Context, shown time.Time) (string, error) {
	return s.cfg.JudgeClock(s.worker, shown), nil
}

// addNamespace makes a new revision, since the worker's data planes count their progress by those.
func (s *session) addNamespace(ctx context.Context, name string) (raftstore.Revision, error) {
	if why := manifest.DNSLabel(name); why != "" {
		return 0, &clusterparts.FieldError{Object: "Namespace", Path: "name", Reason: why}
	}

	f, err := s.feed.Await(ctx)
	if err == nil {
		_, err = s.awaitIndex(ctx, s.cfg.Store.Revision())
	}
	if err != nil {
		return 0, err
	}

	if hasServices, err := f.AddNamespace(name); !hasServices {
		return 0, err
	}

	return s.promiseRevision(s.signLease(ctx, true))
}
