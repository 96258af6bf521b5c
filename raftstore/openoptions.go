package raftstore

import (
	"cmp"
	"context"
	"errors"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// OpenOptions are the options of [OpenWith].
//
// Deprecated: Use the fields of [Config] with the same names.
type OpenOptions struct {
	CheckClients func(ctx context.Context, s *Store) error // see [Config.CheckClients]
	Founders     []string                                  // see [Config.Founders]
	RecoverFrom  string                                    // see [Config.RecoverFrom]
}

// OpenWith is [Open] with some fields of the Config given apart. It rejects a field that is set in both arguments.
//
// Deprecated: Use [Open].
func OpenWith(cfg Config, opts OpenOptions) (*Store, error) {
	if err := opts.validate(&cfg); err != nil {
		return nil, errors.Join(err, cfg.setDefaults())
	}

	if opts.CheckClients != nil {
		cfg.CheckClients = opts.CheckClients
	}
	if len(opts.Founders) > 0 {
		cfg.Founders = opts.Founders
	}
	cfg.RecoverFrom = cmp.Or(opts.RecoverFrom, cfg.RecoverFrom)

	return Open(cfg)
}

func (o *OpenOptions) validate(cfg *Config) error {
	errs := validation.FieldErrors{Object: "raftstore.OpenOptions"}
	given := Config{BootstrapExpect: cfg.BootstrapExpect, Founders: o.Founders, RecoverFrom: o.RecoverFrom}
	given.checkFoundersAndRecovery(&errs)

	const twice = "is also set in the Config"
	if o.CheckClients != nil && cfg.CheckClients != nil {
		errs.Add("CheckClients", twice)
	}
	if len(o.Founders) > 0 && len(cfg.Founders) > 0 {
		errs.Add("Founders", twice)
	}
	if o.RecoverFrom != "" && cfg.RecoverFrom != "" {
		errs.Add("RecoverFrom", twice)
	}

	return errs.Err()
}
