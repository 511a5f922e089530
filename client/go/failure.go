package anabranch

import (
	"cmp"
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "anabranch.example/anabranch/anabranchv1"
)

// failure is the end of an attempt that did not succeed.
type failure struct {
	code    codes.Code
	message string
	refusal *pb.Refusal
	// isUnsent is true if the request has certainly not left this process.
	isUnsent bool
}

func failureOf(err error) *failure {
	if err == nil {
		return nil
	}
	s := status.Convert(err)
	f := &failure{code: s.Code(), message: cmp.Or(s.Message(), s.Code().String())}
	for _, detail := range s.Details() {
		if refusal, ok := detail.(*pb.Refusal); ok {
			f.refusal = refusal
		}
	}
	return f
}

func unsent(err error) *failure {
	f := failureOf(err)
	f.isUnsent = true
	return f
}

// statusOf returns the error that gRPC gives once ctx has ended.
func statusOf(ctx context.Context) error {
	return status.FromContextError(ctx.Err()).Err()
}

// isRefusal reports whether the answer proves that the attempt wrote nothing.
func (f *failure) isRefusal() bool {
	switch f.refusal.GetReason().(type) {
	case *pb.Refusal_Unknown_, *pb.Refusal_RegionsShort_, *pb.Refusal_Forgotten_:
		return false
	case nil:
		// A proxy can send the other codes after the node has written.
		switch f.code {
		case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.PermissionDenied,
			codes.FailedPrecondition, codes.Unimplemented, codes.Unauthenticated:
			return true
		}
		return false
	}
	return true
}

// isFinal reports whether another attempt would end in the same way.
func (f *failure) isFinal() bool {
	return f.isRefusal() && f.code != codes.Unavailable && f.code != codes.ResourceExhausted
}

// asError returns the error of a call that ends with this failure.
func (f *failure) asError() *RefusedError {
	err := &RefusedError{Code: f.code, Message: f.message, Details: f.refusal}
	switch r := f.refusal; {
	case r.GetForgotten() != nil, f.code == codes.DataLoss:
	case !f.isFinal():
		err.kind = ErrUnavailable
	case r.GetWrongRevisions() != nil, r.GetConditionFailed() != nil:
		err.kind = ErrConflict
	case r.GetWriteLost() != nil:
		err.kind = ErrWriteLost
	case r.GetGroup() != nil:
		err.kind = ErrGroup
	case r.GetInvalid() != nil && r.GetInvalid().GetWithheld() == nil:
		err.kind = ErrInvalid
	}
	return err
}

// isOfTheHome reports whether a refusal concerns the home of one stream or group. The region that gives it works.
func isOfTheHome(r *pb.Refusal) bool {
	return r.GetHomeUnreachable() != nil || r.GetNotHome() != nil || r.GetHomeUnconfirmed() != nil
}

// mayBeOfTheHome reports whether a working region also fails in this way while a home does not work.
func mayBeOfTheHome(r *pb.Refusal) bool {
	return r.GetReason() == nil || r.GetUnknown() != nil || r.GetNotLeader() != nil
}
