//! Sizes of the pages of a list.

use anabranch_proto::convert::beyond;
use tonic::Status;

/// Number of entries on a page, unless the caller asks for another.
pub(crate) const PAGE_DEFAULT: usize = 100;
/// Largest number of entries on a page.
const PAGE_MAX: usize = 1000;

/// Reads the number of entries that the caller asks for. 0 stands for the default.
pub(crate) fn page_size(limit: u32) -> Result<usize, Status> {
    match limit as usize {
        0 => Ok(PAGE_DEFAULT),
        limit if limit > PAGE_MAX => {
            let problem = format!("is {limit}, at most {PAGE_MAX} are allowed");
            Err(beyond("limit", &problem, PAGE_MAX as u64, limit as u64))
        }
        limit => Ok(limit),
    }
}
