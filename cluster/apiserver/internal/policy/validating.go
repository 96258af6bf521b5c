package policy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	registration "k8s.io/api/admissionregistration/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/audit"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// Kubernetes' limits. The sizes are in bytes.
const (
	maxMessageSize     = 5 << 10
	maxAnnotationSize  = 10 << 10
	maxAuditedFailures = 50
)

// failuresAnnotation is the key in the audit log for the action Audit.
const failuresAnnotation = "validation.policy.admission.k8s.io/validation_failure"

// verdict gathers what the validating policies say about one request.
type verdict struct {
	request     *admission.Request
	refusal     error // the first
	audited     []auditedFailure
	annotations map[string][]string
}

type auditedFailure struct {
	Message           string                          `json:"message"`
	Policy            string                          `json:"policy"`
	Binding           string                          `json:"binding"`
	ExpressionIndex   int                             `json:"expressionIndex"`
	ValidationActions []registration.ValidationAction `json:"validationActions"`
}

// validateRequest goes on after a refusal, since other bindings may want to warn or to audit.
func (p *Policies) validateRequest(ctx context.Context, r *admission.Request) error {
	calls, err := p.validating.findInvocations(ctx, r)
	if err != nil {
		return err
	}

	v := verdict{request: r}
	for i := range calls {
		if err := v.evaluate(ctx, &calls[i]); err != nil {
			return err
		}
	}

	if len(v.audited) > 0 {
		audit.Annotate(ctx, failuresAnnotation, string(kube.Encode(v.audited)))
	}
	for key, values := range v.annotations {
		audit.Annotate(ctx, key, strings.Join(values, ", "))
	}

	return v.refusal
}

// evaluate returns only errors of the request. Those of the policy become part of the verdict.
func (v *verdict) evaluate(ctx context.Context, call *invocation) error {
	if call.misconfigured != nil {
		v.denyUnlessIgnored(call, call.misconfigured)
		return nil
	}

	_, in, err := call.show(ctx, v.request)
	if err != nil {
		return err
	}

	if isMet, err := call.meetsConditions(ctx, v.request, in); err != nil {
		v.failUnlessIgnored(call, 0, err)
	} else if isMet {
		v.runValidations(ctx, call, in)
		v.runAnnotations(ctx, call, in)
	}

	return ctx.Err() // an evaluation that was interrupted is no failure to ignore
}

func (v *verdict) runValidations(ctx context.Context, call *invocation, in *rules.Input) {
	compiled := call.policy.program()
	e := &rules.Evaluation{Input: in, Budget: rules.PolicyBudget}
	for i, validation := range compiled.validations {
		holds, err := validation(ctx, e)
		if err != nil {
			v.failUnlessIgnored(call, i, err)
		} else if holds != any(true) {
			spec := call.policy.Validations[i]
			v.fail(call, i, *cmp.Or(spec.Reason, new(metav1.StatusReasonInvalid)),
				messageOf(ctx, spec, compiled.messages[i], e))
		}

		if errors.Is(err, rules.ErrBudget) {
			return
		}
	}
}

// messageOf falls back on the fixed message if the messageExpression gives no single line of a fair length.
func messageOf(
	ctx context.Context, spec registration.Validation, message rules.Expression, e *rules.Evaluation,
) string {
	var text string
	if message != nil {
		value, _ := message(ctx, e)
		text, _ = value.(string)
	}

	text = strings.TrimSpace(text)
	if len(text) > maxMessageSize || strings.Contains(text, "\n") {
		text = ""
	}

	return cmp.Or(text, strings.TrimSpace(spec.Message), "failed expression: "+strings.TrimSpace(spec.Expression))
}

func (v *verdict) runAnnotations(ctx context.Context, call *invocation, in *rules.Input) {
	annotations := call.policy.program().annotations
	if len(annotations) == 0 {
		return
	}

	e := &rules.Evaluation{Input: in, Budget: rules.PolicyBudget}
	for i, annotation := range annotations {
		value, err := annotation(ctx, e)
		if err != nil {
			v.denyUnlessIgnored(call, err)
		} else if text, _ := value.(string); strings.TrimSpace(text) != "" {
			v.annotate(call.policy.name+"/"+call.policy.AuditAnnotations[i].Key, strings.TrimSpace(text))
		}
	}
}

// annotate keeps the distinct values that several bindings and params give.
func (v *verdict) annotate(key, value string) {
	if v.annotations == nil {
		v.annotations = map[string][]string{}
	}

	value = value[:min(len(value), maxAnnotationSize)]
	if !slices.Contains(v.annotations[key], value) {
		v.annotations[key] = append(v.annotations[key], value)
	}
}

func (v *verdict) failUnlessIgnored(call *invocation, index int, err error) {
	if !call.policy.ignoresFailures() {
		v.fail(call, index, metav1.StatusReasonInvalid, err.Error())
	}
}

// fail takes the binding's actions for the validation with an index.
func (v *verdict) fail(call *invocation, index int, reason metav1.StatusReason, message string) {
	policy, binding := call.policy.name, call.binding.name
	actions := call.binding.ValidationActions
	if slices.Contains(actions, registration.Deny) {
		v.deny(call, reason, message)
	}

	if slices.Contains(actions, registration.Warn) {
		v.request.Warnings.Addf("Validation failed for ValidatingAdmissionPolicy '%s' with binding '%s': %s",
			policy, binding, message)
	}

	if slices.Contains(actions, registration.Audit) && len(v.audited) < maxAuditedFailures {
		v.audited = append(v.audited, auditedFailure{fmt.Sprintf("%.500s", message), policy, binding, index, actions})
	}
}

// denyUnlessIgnored is for the failures for which Kubernetes does not look at the binding's actions.
func (v *verdict) denyUnlessIgnored(call *invocation, err error) {
	if !call.policy.ignoresFailures() {
		v.deny(call, metav1.StatusReasonInvalid, err.Error())
	}
}

var codesOfReasons = map[metav1.StatusReason]int32{
	metav1.StatusReasonUnauthorized:          http.StatusUnauthorized,
	metav1.StatusReasonForbidden:             http.StatusForbidden,
	metav1.StatusReasonRequestEntityTooLarge: http.StatusRequestEntityTooLarge,
}

func (v *verdict) deny(call *invocation, reason metav1.StatusReason, message string) {
	if v.refusal != nil {
		return
	}

	refusal := newRefusal(v.request, call.denial("ValidatingAdmissionPolicy", message))
	refusal.ErrStatus.Reason = reason
	refusal.ErrStatus.Code = cmp.Or(codesOfReasons[reason], http.StatusUnprocessableEntity)
	v.refusal = refusal
}

// newRefusal repeats the message as a cause, which is all that kubectl prints of an error with the reason Invalid.
func newRefusal(r *admission.Request, message string) *apierrors.StatusError {
	refusal := apierrors.NewForbidden(r.Type.GroupResource(), r.Name.Name, errors.New(message))
	refusal.ErrStatus.Details.Causes = []metav1.StatusCause{{Message: message}}
	return refusal
}
