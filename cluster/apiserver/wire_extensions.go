package apiserver

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/crd"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/openapi"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rowview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/tablekind"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/webhook"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/validation"
)

func (w *wiring) wireExtensions() error {
	if err := w.wireKinds(); err != nil {
		return err
	}
	engine := rules.Unwrap(rules.Handle(w.cfg.Rules))
	client := &webhook.Client{DialURL: w.cfg.Network.DialContext, DialService: w.node.Dialer.DialContext}
	w.closers = append(w.closers, client.Close)

	definitions := &crd.Definitions{
		Registry:  w.registry,
		Client:    client,
		Rules:     engine,
		Fixed:     func() kube.Catalog { return w.types },
		Structure: openapi.Structure,
	}
	definitions.Install()
	w.controllers["definitions"] = definitions.CleanUp

	admission := &webhook.Admission{Registry: w.registry, Client: client, Rules: engine, Logger: w.cfg.Logger}
	if w.cfg.Admit != nil {
		admission.Admit = w.callAdmit
	}
	admission.Install(w.types)
	w.connections = append(w.connections, admission.AdmitConnection)
	return nil
}

func (w *wiring) wireKinds() error {
	errs := validation.FieldErrors{Object: "apiserver.Config"}
	prefixes := []string{workload.Prefix}
	for i, k := range w.cfg.Kinds {
		if fault := k.findFault(w.types, prefixes); fault != "" {
			errs.Add(fmt.Sprintf("Kinds[%d]", i), fault)
			continue
		}

		t := k.namedType()
		rows := *k.rows
		if k.hasPods {
			rows.StatusPrefix = workload.Statuses(w.node.Store).Prefix()
		}

		tablekind.Complete(t, rows, w.cfg.Logger)
		w.controllers["ages of "+rows.Prefix] = func(ctx context.Context) error {
			return rowview.Stamp(ctx, w.node.Store, rows.Prefix)
		}

		w.types = append(w.types, t)
		prefixes = append(prefixes, rows.Prefix)
	}

	return errs.Err()
}
