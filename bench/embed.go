package main

import "context"

// embedRows measure the cost of embedding three nodes in a program.
var embedRows = []row{
	{area: "embed", work: "lines to a 3-node store", unit: "lines", peer: "etcd embed 3.7.3",
		ours: measureSetupLines("embedded/store/main.go"), theirs: measureSetupLines("peers/etcd/main.go")},
	{
		area:   "embed",
		work:   "goroutines left as Close returns",
		unit:   "goroutines",
		peer:   "etcd embed 3.7.3",
		target: figureAtMost(0),
		ours:   measureOurEmbedding(leakedGoroutines),
		theirs: measureEtcdEmbedding(leakedGoroutines),
	},
	{area: "embed", work: "bytes logged, default config", unit: "B", peer: "etcd embed 3.7.3", target: figureAtMost(0),
		ours: measureOurEmbedding(loggedBytes), theirs: measureEtcdEmbedding(loggedBytes)},
	{area: "embed", work: "Close of all", unit: "ms", peer: "etcd embed 3.7.3", target: ratioAtMost(0.03),
		ours: measureOurEmbedding(closeMillis), theirs: measureEtcdEmbedding(closeMillis)},
	{
		area:   "embed",
		work:   "ready: from the first Open until a write is done",
		unit:   "ms",
		peer:   "etcd embed 3.7.3",
		target: ratioAtMost(1),
		ours:   measureOurEmbedding(readyMillis),
		theirs: measureEtcdEmbedding(readyMillis),
	},
	{
		area:   "embed",
		work:   "stripped binary of the README's program",
		unit:   "MB",
		peer:   "etcd embed 3.7.3 (store only)",
		target: figureAtMost(31).asRegressionLimit(),
		ours:   measureReadmeSize,
		theirs: peerSize("etcd"),
	},
}

func leakedGoroutines(o embedResult) float64 { return float64(o.Left) }
func loggedBytes(o embedResult) float64      { return float64(o.logged) }
func closeMillis(o embedResult) float64      { return o.CloseMS }
func readyMillis(o embedResult) float64      { return o.ReadyMS }

func measureSetupLines(path string) measureFunc {
	return func(context.Context) (float64, error) { return setupLines(path) }
}

func measureOurEmbedding(figure func(embedResult) float64) measureFunc {
	return func(ctx context.Context) (float64, error) {
		path, err := buildProgram(ctx, "./embedded/store")
		if err != nil {
			return 0, err
		}
		o, err := runEmbed(ctx, path)
		return figure(o), err
	}
}

func measureEtcdEmbedding(figure func(embedResult) float64) measureFunc {
	return func(ctx context.Context) (float64, error) {
		o, err := runEmbed(ctx, peerPath("etcd"))
		return figure(o), err
	}
}

func peerSize(name string) measureFunc {
	return func(context.Context) (float64, error) { return fileSizeMB(peerPath(name)) }
}
