package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/internal/pasted/pastedyaml"
)

// openAudit opens the audit log for the life of the process. As in kube-apiserver, a log needs a path and a policy.
func (o *options) openAudit() error {
	if o.auditPath == "" || o.auditPolicy == "" {
		return nil
	}
	if err := checkAuditPolicy(o.auditPolicy); err != nil {
		return fmt.Errorf("--audit-policy-file=%s: %w", o.auditPolicy, err)
	}

	if o.auditPath == "-" {
		o.audit = os.Stdout
		return nil
	}

	if err := os.MkdirAll(filepath.Dir(o.auditPath), 0o700); err != nil {
		return fmt.Errorf("--audit-log-path: %w", err)
	}

	file, err := os.OpenFile(o.auditPath, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("--audit-log-path: %w", err)
	}

	o.audit = file
	return nil
}

func checkAuditPolicy(file string) error {
	data, err := os.ReadFile(file)
	if err != nil {
		return err
	}

	var policy struct{ Rules []map[string]any }
	err = yaml.Unmarshal(data, &policy)
	if err != nil {
		return pastedyaml.Check(data, err)
	}

	// The first rule that matches decides.
	if len(policy.Rules) == 0 || len(policy.Rules[0]) != 1 || policy.Rules[0]["level"] != "Metadata" {
		return errors.New("must log all requests at the level Metadata; " +
			"to run without the log, add audit-policy-file to APITEST_IGNORE_FLAGS")
	}

	return nil
}
