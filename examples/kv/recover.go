package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// recoverCommand works on the data directory of a stopped node.
func recoverCommand(_ context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	var cfg raftstore.Config
	var options raftstore.RecoverOptions
	var out output
	f := newCommandFlags("recover", "", `Turns a stopped node's folder into a new cluster of one. This is the last resort after the majority is lost
permanently: writes that this node lacks are lost. Inspect all survivors first (-look), and choose the highest term,
then the highest index. Start it with -join empty; the others join it with empty folders.`, stderr)
	addDataDirFlags(f, &cfg)
	out.addOutputFlag(f)
	f.BoolVar(&options.DryRun, "look", false, "only print the folder's state")
	f.BoolVar(&options.DropDamaged, "drop-damaged", false,
		"of a damaged log, keep what stands before the damage and drop the acknowledged writes after it")
	advances := addAdvanceFlag(f)
	if err := parseCommandArgs(f, args, 0, 0); err != nil {
		return err
	}

	options.KeepRevisions = !*advances
	c, err := raftstore.RecoverWith(cfg, options)
	if errors.As(err, new(*wal.CorruptError)) && !options.DropDamaged {
		return fmt.Errorf("%w; -look -drop-damaged shows what can be saved of a log", err)
	}
	if err != nil {
		return err
	}

	result := fields{
		"id":       c.ID,
		"cluster":  c.Cluster,
		"term":     c.Term,
		"index":    c.Index,
		"revision": c.Revision,
		"keys":     c.Keys,
		"voters":   c.Voters,
	}

	loss := ""
	if l := c.Loss; l != nil {
		result["loss"] = fields{"damage": l.Damage.Error(), "entries": l.Entries, "keys": l.Keys, "files": l.Files}
		loss = describeLoss(l, options.DryRun)
	}

	return out.printResult(stdout, result, "%s of cluster %s: term %d, index %d, revision %d, %d keys, voters %v\n%s",
		c.ID, c.Cluster, c.Term, c.Index, c.Revision, c.Keys, c.Voters, loss)
}

func describeLoss(l *raftstore.Loss, dryRun bool) string {
	verb := "dropped"
	if dryRun {
		verb = "would drop"
	}

	var b strings.Builder
	fmt.Fprintf(&b, "%v\n%s at least %d log entries; the readable ones write %d keys\n",
		&l.Damage, verb, l.Entries, len(l.Keys))

	for _, key := range l.Keys {
		fmt.Fprintf(&b, "  %q\n", key)
	}

	for _, file := range l.Files {
		fmt.Fprintln(&b, "set aside:", file)
	}

	return b.String()
}
