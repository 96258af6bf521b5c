package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
)

// zoneLoader fills a zone from the manifests and the zone file.
type zoneLoader struct {
	zone    *dns.Zone
	opt     options
	stderr  io.Writer
	files   *manifests.Files
	in      *manifests.Input              // nil: there is only a zone file
	objects map[string]clusterparts.Keyed // those in the zone
}

func newZoneLoader(zone *dns.Zone, opt options, stdin io.Reader, stderr io.Writer) (l *zoneLoader, err error) {
	files := opt.paths
	if opt.zoneFile != "" {
		files = append(slices.Clip(files), opt.zoneFile)
	}

	l = &zoneLoader{zone: zone, opt: opt, stderr: stderr, files: manifests.NewFiles(files...)}
	if opt.zoneFile == "" || len(opt.paths) > 0 {
		l.in, err = manifests.NewInput("resolve", opt.paths, manifests.Kinds{
			"Namespace":     manifests.As[clusterparts.Namespace],
			"Service":       l.decodeService,
			"EndpointSlice": l.decodeSlice,
			"Pod":           l.decodePod,
		}, stdin, stderr)
	}

	return l, err
}

// loadZone reads all files, and then syncs the zone.
func (l *zoneLoader) loadZone(ctx context.Context) error {
	defer debug.FreeOSMemory() // serving allocates too little for the files' text to be collected soon
	if err := errors.Join(l.loadManifests(ctx), l.loadZoneFile()); err != nil || l.opt.unsynced {
		return err
	}
	return l.zone.Sync(0)
}

func (l *zoneLoader) reloadIfChanged(ctx context.Context) {
	if ctx.Err() != nil || !l.files.Changed() {
		return
	}
	if err := l.loadZone(ctx); err != nil && ctx.Err() == nil {
		fmt.Fprintln(l.stderr, "resolve: reload failed, serving the previous data:", err)
	}
}

// loadZoneFile reads the zone file, if there is one.
func (l *zoneLoader) loadZoneFile() error {
	if l.opt.zoneFile == "" {
		return nil
	}

	text, err := cli.ReadText(l.opt.zoneFile)
	if err != nil {
		return err
	}

	if len(bytes.TrimSpace(text)) == 0 {
		if l.zone.Stats().Static > 0 { // it may be half written
			return fmt.Errorf("%s is empty; to remove all records, leave a comment in it", l.opt.zoneFile)
		}
		fmt.Fprintf(l.stderr, "resolve: %s is empty\n", l.opt.zoneFile)
	}

	var skipped []error
	if l.opt.skipInvalid {
		skipped, err = l.zone.LoadPartial(bytes.NewReader(text))
	} else {
		err = l.zone.Load(bytes.NewReader(text))
	}

	if err != nil {
		return fmt.Errorf("%s: %w", l.opt.zoneFile, err)
	}

	for _, fault := range skipped {
		fmt.Fprintf(l.stderr, "resolve: %s: skipped: %v\n", l.opt.zoneFile, fault)
	}

	return nil
}

// loadManifests reads the manifests, if there are any. On an error the zone is unchanged.
func (l *zoneLoader) loadManifests(ctx context.Context) error {
	if l.in == nil {
		return nil
	}

	objects, err := l.in.Read(ctx, false)
	if err != nil {
		return err
	}
	if len(objects) == 0 {
		l.in.Say("the manifests have no valid Service, EndpointSlice, Pod or Namespace")
	}

	rejected := setZoneObjects(l.zone, objects)
	for key, old := range l.objects {
		if objects[key] == nil {
			rejected = errors.Join(rejected, deleteZoneObject(l.zone, old))
		}
	}

	l.objects = objects
	if rejected != nil {
		l.in.Fault(rejected)
	}

	return nil
}
