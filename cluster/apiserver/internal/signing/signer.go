package signing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	certificatesv1 "k8s.io/api/certificates/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

const maxSeconds = 365 * 24 * 3600

// SignApproved is the controller.
func (s *Signer) SignApproved(ctx context.Context) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	fail(s.Registry.Each(ctx, s.requests.View, func(ev storage.Event) {
		if ev.New == nil || !isDue(kube.Typed[request](ev.New)) {
			return
		}

		_, err := s.Registry.Update(ctx, s.requests, kube.NameOf(ev.New.Meta), kube.Options{Subresource: "status"},
			func(o *kube.Object) (err error) {
				if r := kube.As[request](o); isDue(r) {
					err = s.signRequest(ctx, r)
					*o = *kube.From(r)
				}
				return err
			})

		if err != nil && !apierrors.IsNotFound(err) {
			fail(err)
		}
	}))

	return context.Cause(ctx)
}

func isDue(r *request) bool {
	return r.Spec.SignerName == clientSigner && len(r.Status.Certificate) == 0 &&
		hasCondition(r, certificatesv1.CertificateApproved) && !hasCondition(r, certificatesv1.CertificateFailed)
}

// signRequest takes only the key, the name and the groups of what was asked for.
func (s *Signer) signRequest(ctx context.Context, r *request) error {
	parsed, refusal := parseRequest(r.Spec)
	isOther := func(u certificatesv1.KeyUsage) bool {
		return u != certificatesv1.UsageClientAuth && u != certificatesv1.UsageDigitalSignature &&
			u != certificatesv1.UsageKeyEncipherment
	}

	if !slices.Contains(r.Spec.Usages, certificatesv1.UsageClientAuth) || slices.ContainsFunc(r.Spec.Usages, isOther) {
		refusal = errors.New(
			`spec.usages must have "client auth", and may have "digital signature" and "key encipherment"`,
		)
	}

	if refusal == nil {
		a, err := s.Issuer.Current(ctx)
		if err != nil {
			return fmt.Errorf("reading the CA: %w", err)
		}

		user := kube.User{Name: parsed.Subject.CommonName, Groups: parsed.Subject.Organization}
		template, err := s.Issuer.DescribeCertificate(ctx, user)
		if err != nil {
			return fmt.Errorf("preparing a certificate for user %s: %w", user.Name, err)
		}

		seconds := min(*cmp.Or(r.Spec.ExpirationSeconds, new(int32(maxSeconds))), maxSeconds)
		r.Status.Certificate, refusal = a.Sign(template, parsed.PublicKey, time.Duration(seconds)*time.Second)
	}

	if refusal != nil {
		r.Status.Certificate = nil
		r.Status.Conditions = append(r.Status.Conditions, certificatesv1.CertificateSigningRequestCondition{
			Type:    certificatesv1.CertificateFailed,
			Status:  corev1.ConditionTrue,
			Reason:  "SignerValidationFailure",
			Message: refusal.Error(),
		})
	}

	return nil
}
