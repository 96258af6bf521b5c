package workload

import (
	"bytes"
	"context"
	"encoding/json"

	"github.com/clusterparts/clusterparts/raftstore"
)

// maxStockRowBytes bounds the rows that a stock keeps for tryBlindTx.
const maxStockRowBytes = 4 << 10

// tryBlindTx takes a pod as the stock has seen it, without reading the store, so a client needs one round trip in place
// of three or four. The transaction fails with raftstore.ErrConflict if anything that tryTx would read has changed.
// tryBlindTx returns nil and writes nothing in any unusual case, and leaves all errors to tryTx.
func (t *taker) tryBlindTx(ctx context.Context, tx *raftstore.Tx) *Pod {
	row := t.reserveRow(ctx)

	p := new(Pod)
	if json.Unmarshal(row.value, p) != nil || !t.wantsPod(p) {
		return nil
	}
	if known, _ := json.Marshal(p); !bytes.Equal(known, row.value) { // it may have members of a later release
		return nil
	}

	if t.handOverTx(tx, p) != nil {
		return nil
	}

	taken, err := json.Marshal(p)
	if err != nil {
		return nil
	}

	unchanged := []raftstore.Cond{
		{Key: t.owner, Number: t.source.version},
		{Key: podPrefix + p.Key(), Number: row.version},
	}
	if t.opts.ID != "" {
		unchanged = append(unchanged, raftstore.Absent(takeRecordKey(t.owner, t.opts.ID)))
	}

	tx.Put(podPrefix+p.Key(), taken, raftstore.If(unchanged...))
	t.recordTakeTx(tx, p.Key())
	return p
}

// reserveRow returns the row of the caller's candidate, or the zero value.
func (t *taker) reserveRow(ctx context.Context) stockRow {
	if t.stock == nil {
		t.stock = acquireStock(t.rows, t.key, false)
	}
	if t.stock == nil {
		return stockRow{}
	}

	source := t.stock.source.Load()
	if source == nil || source.version == 0 || t.stock.awaitLoaded(ctx) != nil {
		return stockRow{}
	}

	t.source = source
	return t.stock.reserveRow(&t.request, source.created)
}
