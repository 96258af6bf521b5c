package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"
)

// measureFunc is one contender's round: it does the work once and returns its figure in the row's unit.
type measureFunc func(ctx context.Context) (float64, error)

// measurePairFunc is a round of both contenders, for work that is so short that they can take turns within it.
type measurePairFunc func(ctx context.Context) (ours, theirs float64, err error)

// errUnjudged marks a measurement that this machine cannot run. Its row neither passes nor fails.
var errUnjudged = errors.New("cannot run here")

var errNoPeer = fmt.Errorf("%w: the peer is not built: run peers/build", errUnjudged)

// row is one comparison.
type row struct {
	area, work   string
	unit         string // of both figures
	peer         string // name and version; empty if ours is measured alone
	target       target
	ours, theirs measureFunc     // theirs is nil without a peer
	both         measurePairFunc // instead of ours and theirs
	once         bool            // it takes too long for more than one round
	slow         bool            // it takes minutes for a round, so it runs three, or one with -quick
	prepare      func()          // if set, it is called for each chosen row before the first one runs

	// total, if set, makes the figures sums over the rounds instead of medians. It receives both sums and returns text
	// to append to the row's description, or an error if the run is inconclusive.
	total func(ours, theirs float64) (counted string, err error)
}

// target is a limit on the ratio of our figure to the peer's, or on our figure alone. The zero value is no target.
type target struct {
	kind  targetKind
	limit float64
	// allowance is taken off our figure before a ratio is judged. It is for a wait that no machine makes shorter.
	allowance float64

	isRegressionLimit bool
}

type targetKind int

const (
	noTarget targetKind = iota
	minRatio
	maxRatio
	minFigure
	maxFigure
)

func ratioAtLeast(r float64) target { return target{kind: minRatio, limit: r} }
func ratioAtMost(r float64) target  { return target{kind: maxRatio, limit: r} }

// figureAtMost is for counts, sizes and virtual time. A limit on real time would hold on one machine only.
func figureAtMost(f float64) target { return target{kind: maxFigure, limit: f} }

// figureAtLeast is for shares.
func figureAtLeast(f float64) target { return target{kind: minFigure, limit: f} }

// asRegressionLimit marks a limit that was set beside the result, after the real target was given up. It is never met.
func (t target) asRegressionLimit() target {
	t.isRegressionLimit = true
	return t
}

func (t target) plus(allowance float64) target {
	t.allowance = allowance
	return t
}

// verdictIfKept is that of a result within the limit.
func (t target) verdictIfKept() verdict {
	if t.isRegressionLimit {
		return noRegression
	}
	return met
}

func (t target) isRatio() bool { return t.kind == minRatio || t.kind == maxRatio }

func (t target) judge(ours, ratio float64) verdict {
	if t.allowance > 0 && ours > 0 {
		ratio *= 1 - t.allowance/ours
	}

	switch {
	case t.kind == noTarget:
		return measured
	case t.kind == minRatio && ratio >= t.limit, t.kind == maxRatio && ratio <= t.limit,
		t.kind == minFigure && ours >= t.limit, t.kind == maxFigure && ours <= t.limit:
		return t.verdictIfKept()
	}
	return missed
}

func (t target) format(unit string) string {
	switch t.kind {
	case minRatio:
		return "≥ " + formatRatio(t.limit)
	case maxRatio:
		if t.allowance > 0 {
			return "≤ " + formatRatio(t.limit) + " + " + formatQuantity(t.allowance, unit)
		}
		return "≤ " + formatRatio(t.limit)
	case minFigure:
		return "≥ " + formatQuantity(t.limit, unit)
	case maxFigure:
		return "≤ " + formatQuantity(t.limit, unit)
	}
	return ""
}

// verdict is the outcome of a row.
type verdict string

const (
	met          verdict = "met"
	noRegression verdict = "no regression"
	missed       verdict = "missed"
	measured     verdict = "measured" // the row has no target
	unjudged     verdict = "unjudged"
	failed       verdict = "failed"
)

// result is a row with its figures: medians or sums of the rounds. NaN and infinite values are omitted.
type result struct {
	Area   string   `json:"area"`
	Work   string   `json:"work"`
	Unit   string   `json:"unit"`
	Peer   string   `json:"peer,omitempty"`
	Ours   float64  `json:"ours"`
	Theirs *float64 `json:"theirs,omitempty"`
	Ratio  *float64 `json:"ratio,omitempty"` // ours/theirs
	// Minimum and maximum of the ratio if the target is one, else of our figure.
	Spread  []float64 `json:"spread,omitempty"`
	Rounds  int       `json:"rounds"`
	Target  string    `json:"target,omitempty"`
	Verdict verdict   `json:"verdict"`
	Load    string    `json:"load"` // the machine's load average as the row ended
	Error   string    `json:"error,omitempty"`

	spreadIsRatio bool
}

// limitRounds returns how many of a run's rounds the row does.
func (r row) limitRounds(rounds int) int {
	switch {
	case r.once:
		return 1
	case r.slow:
		return rounds / 2
	}
	return rounds
}

// runRounds does the row's rounds, ours and theirs in turns.
func (r row) runRounds(ctx context.Context, rounds int) result {
	var ours, theirs, ratios []float64
	for i := range r.limitRounds(rounds) {
		o, t, err := r.runRound(ctx, i)
		if err != nil {
			return r.summarize(ours, theirs, ratios, err)
		}
		ours, theirs, ratios = append(ours, o), append(theirs, t), append(ratios, o/t)
	}

	return r.summarize(ours, theirs, ratios, nil)
}

// runRound does the i-th round; which of the two begins alternates.
func (r row) runRound(ctx context.Context, i int) (ours, theirs float64, err error) {
	if r.both != nil {
		return r.both(ctx)
	}

	if r.theirs == nil {
		ours, err = r.ours(ctx)
		return ours, 0, err
	}

	first, second := func() (err error) { ours, err = r.ours(ctx); return prefixError("ours", err) },
		func() (err error) { theirs, err = r.theirs(ctx); return prefixError(r.peer, err) }
	if i%2 == 1 {
		first, second = second, first
	}

	if err = first(); err == nil {
		err = second()
	}

	return ours, theirs, err
}

func prefixError(who string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", who, err)
}

// summarize builds the result from the completed rounds and the error, if any, that ended them.
func (r row) summarize(ours, theirs, ratios []float64, err error) result {
	res := result{
		Area:          r.area,
		Work:          r.work,
		Unit:          r.unit,
		Peer:          r.peer,
		Rounds:        len(ours),
		Target:        r.target.format(r.unit),
		Load:          loadAverage(),
		spreadIsRatio: r.target.isRatio(),
	}

	if err != nil {
		res.Verdict, res.Error = failed, err.Error()
		if errors.Is(err, errUnjudged) {
			res.Verdict = unjudged
		}
		return res
	}

	ratio, peerFigure := median(ratios), median(theirs)
	res.Ours, res.Spread = median(ours), finiteRange(ours)
	if res.spreadIsRatio {
		res.Spread = finiteRange(ratios)
	}

	if r.total != nil {
		res.Ours, peerFigure = sum(ours), sum(theirs)
		ratio = res.Ours / peerFigure
		counted, err := r.total(res.Ours, peerFigure)
		res.Work += ": " + counted
		if err != nil {
			res.Verdict, res.Error = failed, err.Error()
			return res
		}
	}

	if r.peer != "" {
		res.Theirs = &peerFigure
	}
	if isFinite(ratio) {
		res.Ratio = &ratio
	}

	res.Verdict = r.target.judge(res.Ours, ratio)
	return res
}

func toMillis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

func isFinite(f float64) bool { return !math.IsNaN(f) && !math.IsInf(f, 0) }

// finiteRange returns the minimum and maximum of f, or nil if either is not finite.
func finiteRange(f []float64) []float64 {
	low, high := slices.Min(f), slices.Max(f)
	if !isFinite(low) || !isFinite(high) {
		return nil
	}
	return []float64{low, high}
}

func median(f []float64) float64 {
	if len(f) == 0 {
		return 0
	}
	s := slices.Sorted(slices.Values(f))
	if n := len(s); n%2 == 0 {
		return (s[n/2-1] + s[n/2]) / 2
	}
	return s[len(s)/2]
}

func sum(f []float64) (s float64) {
	for _, x := range f {
		s += x
	}
	return s
}

// loadAverage returns the one-minute load average, or "" if it is unavailable.
func loadAverage() string {
	text, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return ""
	}
	first, _, _ := strings.Cut(string(text), " ")
	return first
}
