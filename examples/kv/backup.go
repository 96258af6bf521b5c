package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

func backupCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("backup", " FILE", `Backs up the running store, or with -dir a stopped node.
Without a quorum, -local saves what one running node has. FILE appears only after the backup has been verified.`, stderr)
	var c clientFlags
	c.register(f, false)
	f.BoolVar(&c.local, "local", false,
		"back up the node in -server without a quorum; the backup may lack acknowledged writes")
	history := f.Bool("history", false, "include the history, with its deleted and expired values")
	dir := f.String("dir", "", "a stopped node's `folder`, which lacks the writes that the node had not received")
	name := f.String("name", "n1", "that node's `name`")
	if err := parseCommandArgs(f, args, 1, 1); err != nil {
		return err
	}

	var opts []raftstore.BackupOption
	if *history {
		opts = append(opts, raftstore.KeepHistory())
	}

	write := func(file *os.File) error { return c.downloadBackup(ctx, file, opts) }
	switch hasDir := isFlagGiven(f, "dir"); {
	case hasDir && isFlagGiven(f, "server"):
		return &exitError{exitUsage, "backup: -dir and -server exclude each other"}
	case c.local && strings.Contains(c.servers, ","): // the client would choose any, and not the newest
		return &exitError{exitUsage, "backup: -local needs one address in -server, of the node with the newest data"}
	case hasDir:
		write = func(file *os.File) error {
			_, err := raftstore.BackupDir(raftstore.Config{Name: *name, Dir: *dir, Cluster: c.cluster}, file, opts...)
			return err
		}
	case isFlagGiven(f, "name"):
		return &exitError{exitUsage, "backup: -name needs -dir"}
	}

	part := f.Arg(0) + ".part"
	file, err := os.OpenFile(part, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("creating the backup: %w", err)
	}

	info, err := saveBackup(file, write)
	err = errors.Join(err, file.Close())
	if err != nil {
		return errors.Join(err, os.Remove(part))
	}

	if err := os.Rename(part, f.Arg(0)); err != nil {
		return errors.Join(err, os.Remove(part))
	}

	return c.printBackup(stdout, info)
}

func (c *clientFlags) downloadBackup(ctx context.Context, file *os.File, opts []raftstore.BackupOption) error {
	return c.runWhileProgressing(ctx, func(ctx context.Context, store *client.Client, progress progressTimer) error {
		backup := store.Backup
		if c.local {
			backup = store.BackupLocal
		}

		_, err := backup(ctx, progress.writerTo(file), opts...)
		switch {
		case errors.Is(err, raftstore.ErrNoLeader) && !c.local:
			err = fmt.Errorf("%w; without a quorum, -local saves what one node has", err)
		case errors.Is(err, context.Canceled) && c.local: // the node is silent while it reads its log
			err = fmt.Errorf("%w; a large store may need a longer -timeout", err)
		}
		if err != nil {
			return fmt.Errorf("downloading the backup to %s: %w", file.Name(), err)
		}
		return nil
	})
}

// saveBackup writes a backup to file, verifies it, and syncs it to the disk.
func saveBackup(file *os.File, write func(*os.File) error) (info raftstore.BackupInfo, err error) {
	if err := write(file); err != nil {
		return info, err
	}

	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return info, err
	}
	info, err = raftstore.VerifyBackup(file)
	if err != nil {
		return info, fmt.Errorf("verifying %s: %w", file.Name(), err)
	}

	return info, file.Sync()
}

func (o output) printBackup(w io.Writer, i raftstore.BackupInfo) error {
	at := i.Time.UTC().Format(time.RFC3339)
	caveat := ""
	if i.Local {
		caveat = "; taken without a quorum, so it may lack acknowledged writes"
	}

	result := fields{"revision": i.Revision, "keys": i.Keys, "node": i.Node, "time": at, "local": i.Local}
	return o.printResult(w, result, "revision %d, %d keys, from %s at %s%s\n", i.Revision, i.Keys, i.Node, at, caveat)
}

// restoreCommand creates a data directory from a backup.
func restoreCommand(_ context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	var cfg raftstore.Config
	f := newCommandFlags("restore", " FILE", `Restores a backup into the folder of the first node of a new cluster. Start it with the same -name, -dir and
-cluster; other nodes join it with empty folders and -join.`, stderr)
	addDataDirFlags(f, &cfg)
	advances := addAdvanceFlag(f)
	var out output
	out.addOutputFlag(f)
	if err := parseCommandArgs(f, args, 1, 1); err != nil {
		return err
	}

	file, err := os.Open(f.Arg(0))
	if err != nil {
		return fmt.Errorf("reading the backup: %w", err)
	}
	defer file.Close()

	info, err := raftstore.RestoreWith(cfg, file, raftstore.RestoreOptions{KeepRevisions: !*advances})
	if err != nil {
		return err
	}

	return out.printBackup(stdout, info)
}

func addAdvanceFlag(f *flag.FlagSet) *bool {
	return f.Bool("advance-revision", true,
		"skip the revisions and fencing tokens that the old cluster may have issued, and drop the history")
}

// addDataDirFlags adds the flags that select a node's data directory.
func addDataDirFlags(f *flag.FlagSet, cfg *raftstore.Config) {
	f.StringVar(&cfg.Name, "name", "n1", "the node's `name`")
	f.StringVar(&cfg.Dir, "dir", "", "the node's `folder`; required")
	f.StringVar(&cfg.Cluster, "cluster", "", "`name` of the cluster, if it has one")
}
