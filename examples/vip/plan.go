package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// printPlan prints a line for each endpoint of each address, a JSON object for each address, or the nftables rules.
func printPlan(ctx context.Context, in *input, opt options, stdout io.Writer) error {
	tracker, err := in.loadTracker(ctx)
	if err != nil {
		return err
	}

	if opt.rules {
		services, err := clusterparts.Collect(ctx, tracker.Watch)
		if err != nil {
			return err
		}

		text, err := proxy.Rules(opt.proxy, slices.Collect(maps.Values(services)))
		if opt.json && text != "" {
			err = errors.Join(err, json.NewEncoder(stdout).Encode(map[string]string{"rules": text}))
		} else {
			fmt.Fprint(stdout, text)
		}

		return errors.Join(err, in.faultsError())
	}

	all, err := listFrontends(ctx, tracker, opt.proxy, nil)
	if err == nil && opt.proxy.Mode == proxy.NFTables {
		err = markRejected(ctx, tracker, opt.proxy, all)
	}
	if err != nil {
		return err
	}

	if opt.json {
		err = printJSONLines(stdout, all)
	} else {
		err = printPlanText(stdout, all)
	}

	return errors.Join(err, in.faultsError())
}

// markRejected adds a note to the frontends of services that the NFTables mode would reject.
func markRejected(ctx context.Context, tracker *service.Tracker, cfg proxy.Config, all []frontend) error {
	services, err := clusterparts.Collect(ctx, tracker.Watch)
	if err != nil {
		return err
	}

	why := map[string]string{}
	for key, s := range services {
		if text, err := proxy.Rules(cfg, []clusterparts.Service{s}); text == "" {
			return err
		} else if err != nil {
			why[key] = "not served: " + strings.ReplaceAll(err.Error(), "\n", "; ")
		}
	}

	for i, f := range all {
		if reason := why[f.Service]; reason != "" && f.Note == "" {
			all[i] = f.withNote(reason)
		}
	}

	return nil
}

// printPlanText prints the plan as a table.
func printPlanText(stdout io.Writer, all []frontend) error {
	w := tabwriter.NewWriter(stdout, 0, 8, 2, ' ', 0)
	for _, f := range all {
		at := f.Service
		if f.Address.IsValid() {
			at += fmt.Sprintf("\t%v %s%s", f.Address, f.Protocol, f.describeSources())
		}

		switch {
		case f.Note != "":
			fmt.Fprintf(w, "%s\t%s\n", at, f.Note)
		case f.None != "":
			fmt.Fprintf(w, "%s\t%s: %s\n", at, f.None, f.Why)
		}

		for _, e := range f.Endpoints {
			fmt.Fprintf(w, "%s\t%v\t%.1f %%%s\n", at, e.Address, e.Percent, e.describePod())
		}
	}

	return w.Flush()
}

func printJSONLines(w io.Writer, all []frontend) error {
	out := json.NewEncoder(w)
	for _, f := range all {
		if err := out.Encode(f); err != nil {
			return err
		}
	}
	return nil
}

// describeSources says which clients the frontend applies to, unless it applies to all.
func (f frontend) describeSources() (text string) {
	if f.From != "" {
		text = " from " + f.From
	}
	if len(f.Sources) > 0 {
		text += fmt.Sprintf(" for %v", f.Sources)
	}
	return text
}

func (e endpoint) describePod() (text string) {
	if e.Pod != "" {
		text += "\tpod " + e.Pod
	}
	if e.Node != "" {
		text += "\ton " + e.Node
	}
	return text
}
