package wal

import (
	"log/slog"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// Config configures a Log.
type Config struct {
	// Dir is the log's directory, created if missing. Required. Only one Log may have it open.
	Dir string
	// FS is the file system that Dir is on. Default: OS(), on which Open makes Dir absolute. Any other FS gets Dir as
	// it is written.
	FS FS
	// SegmentBytes is the size of a segment: 64 KiB to 1 GiB, default 64 MiB. After Open, segments start at 1 MiB and
	// double up to this size, so that a small log stays small. A batch that does not fit gets a larger segment.
	SegmentBytes int64
	// CacheBytes limits the cache of recent records that Get uses: at most 1 GiB, default 16 MiB. The newest record
	// stays in the cache even if it is larger. A negative value disables the cache.
	CacheBytes int64
	// Logger gets warnings about torn writes found by Open and about failures to preallocate a segment. Default: none.
	Logger *slog.Logger

	ids func() uint64 // generates log and segment IDs; random except in tests
}

func (c *Config) setDefaults() error {
	errs := validation.FieldErrors{Object: "wal.Config"}
	if c.Dir == "" {
		errs.Add("Dir", "is required")
	}
	if c.FS == nil {
		c.FS = OS()
	}
	if c.FS == OS() {
		errs.MakeAbsolute("Dir", &c.Dir)
	}

	if c.ids == nil {
		c.ids = randomFileID
	}

	if c.SegmentBytes == 0 {
		c.SegmentBytes = 64 << 20
	}
	if c.SegmentBytes < 64<<10 || c.SegmentBytes > 1<<30 {
		errs.Addf("SegmentBytes", "is %d; must be 65536 (64 KiB) to 1073741824 (1 GiB)", c.SegmentBytes)
	}
	if c.CacheBytes == 0 {
		c.CacheBytes = 16 << 20
	}

	if c.CacheBytes > 1<<30 {
		errs.Addf("CacheBytes", "is %d; must be at most 1073741824 (1 GiB)", c.CacheBytes)
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}

	return errs.Err()
}
