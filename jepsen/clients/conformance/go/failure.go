package main

import (
	"errors"
	"strings"

	"google.golang.org/grpc/codes"

	"anabranch.example/anabranch"
)

// failure returns an error in the words of the suite.
func failure(err error) object {
	result := object{"error": "Other", "message": strings.TrimPrefix(err.Error(), "anabranch: "), "refused": false}
	if unknown, ok := errors.AsType[*anabranch.UnknownError](err); ok {
		result["error"], result["ends_in_conflict"] = "Unknown", errors.Is(unknown.LastFailure, anabranch.ErrConflict)
	}
	if _, ok := errors.AsType[*anabranch.RegionsShortError](err); ok {
		result["error"] = "RegionsShort"
	}
	refused, ok := errors.AsType[*anabranch.RefusedError](err)
	if !ok {
		return result
	}
	result["error"], result["refused"], result["state"] = nameOf(refused), true, refused.TimerState()
	result["regions"] = refused.Details.GetInvalid().GetWithheld().GetHolders()
	details := refused.Details.ProtoReflect()
	if field := details.WhichOneof(details.Descriptor().Oneofs().ByName("reason")); field != nil {
		result["reason"] = field.Name()
	}
	if found := refused.Details.GetWrongRevisions().GetFound(); len(found) > 0 {
		result["actual"] = found[0].Actual
	}
	return result
}

func nameOf(refused *anabranch.RefusedError) string {
	switch {
	case errors.Is(refused, anabranch.ErrUnavailable):
		return "Unavailable"
	case errors.Is(refused, anabranch.ErrConflict) && refused.Details.GetConditionFailed() != nil:
		return "ConditionFailed"
	case errors.Is(refused, anabranch.ErrConflict):
		return "Conflict"
	case errors.Is(refused, anabranch.ErrWriteLost):
		return "WriteLost"
	case refused.TimerState() != "":
		return "TimerRefused"
	case refused.Details.GetInvalid().GetWithheld() != nil:
		return "Withheld"
	case errors.Is(refused, anabranch.ErrInvalid):
		return "Invalid"
	case refused.Code == codes.NotFound:
		return "NoDefinition"
	}
	return "Refused"
}
