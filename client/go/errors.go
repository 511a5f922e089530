package anabranch

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"

	pb "anabranch.example/anabranch/anabranchv1"
)

// Kinds of [RefusedError], for [errors.Is]. An [UnknownError] never matches them.
var (
	// ErrConflict means that an expected revision or a condition does not hold. Read again, and decide again.
	ErrConflict = errors.New("anabranch: conflict")
	// ErrUnavailable means that no node accepted the call in time. The same call may succeed later.
	ErrUnavailable = errors.New("anabranch: unavailable")
	// ErrWriteLost means that the session or the cursor covers events that are lost for good. See [Client.GiveUp].
	ErrWriteLost = errors.New("anabranch: write lost")
	// ErrInvalid means that the request breaks a rule or a limit.
	ErrInvalid = errors.New("anabranch: invalid request")
	// ErrGroup means that the state of a consumer group does not allow the call.
	ErrGroup = errors.New("anabranch: refused by the consumer group")
)

// RefusedError means that the call has failed, and that nothing was written.
//
// If the call's context has ended it, the error matches both [ErrUnavailable] and the error of the context.
type RefusedError struct {
	Code    codes.Code
	Message string
	// Details are the facts that the node has sent, or nil. Their getters accept nil.
	Details *pb.Refusal

	kind  error
	ended error // error of the call's context
}

func (e *RefusedError) Error() string {
	if e.ended != nil {
		return fmt.Sprintf("anabranch: %v: %s", e.ended, e.Message)
	}
	return "anabranch: " + e.Message
}

// Is reports whether target is the kind of the refusal, or the error of the context that has ended the call.
func (e *RefusedError) Is(target error) bool {
	return target != nil && (target == e.kind || target == e.ended)
}

// TimerState returns the state of a timer that could not be scheduled or cancelled: "unknown", "waiting", "fired",
// "cancelled" or "dropped". It is empty for other refusals.
func (e *RefusedError) TimerState() string {
	if state, ok := strings.CutPrefix(e.Details.GetInvalid().GetField(), "timer."); ok {
		return state
	}
	return ""
}

// UnknownError means that a write may have taken effect. Do not append again: pass Key to [Client.Retry].
// Writes that are not appends have no key, and are safe to make again.
type UnknownError struct {
	// Key is nil if the call was not an append, or if Forgotten is true.
	Key *RetryKey
	// Forgotten is true if the events were written long ago or never. The region no longer knows: read the streams.
	Forgotten bool
	// LastFailure is the error of the last attempt. It says nothing about an earlier attempt that got no answer,
	// so [errors.Is] and [errors.As] do not look into it.
	LastFailure *RefusedError
}

func (e *UnknownError) Error() string {
	if e.LastFailure == nil {
		return "anabranch: the outcome is unknown"
	}
	return "anabranch: the outcome is unknown; the last failure: " + e.LastFailure.Message
}

// Is reports whether target is the error of the context that has ended the call.
func (e *UnknownError) Is(target error) bool {
	return target != nil && e.LastFailure != nil && target == e.LastFailure.ended
}

// RegionsShortError means that the events were written, but that fewer regions than requested hold them so far.
// Do not append again.
type RegionsShortError struct {
	Appended *Appended
	// Missing names the regions that have not confirmed a deletion, which needs a second region unasked.
	Missing []string
}

func (e *RegionsShortError) Error() string {
	if len(e.Missing) > 0 {
		return fmt.Sprintf("anabranch: the change is stored and still on its way, but it is not in force yet everywhere; missing: %v", e.Missing)
	}
	return fmt.Sprintf("anabranch: written, but so far only in %d of the requested regions", e.Appended.Regions)
}

// invalid returns the refusal of a request that the client does not send.
func invalid(format string, args ...any) *RefusedError {
	return &RefusedError{Code: codes.InvalidArgument, Message: fmt.Sprintf(format, args...), kind: ErrInvalid}
}

func unavailable(message string) *RefusedError {
	return &RefusedError{Code: codes.Unavailable, Message: message, kind: ErrUnavailable}
}

// endedBy returns the error of a call whose context has ended after this failure.
func (e *RefusedError) endedBy(ctx context.Context) *RefusedError {
	ended := *e
	ended.kind, ended.ended = ErrUnavailable, ctx.Err()
	return &ended
}
