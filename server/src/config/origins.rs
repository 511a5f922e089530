//! The key `http-origins`.

use http::Uri;

use super::ConfigError;

/// Returns an origin as browsers send it: in lower case, without a path and without the default port.
pub(super) fn origin(text: &str) -> Result<String, ConfigError> {
    let wrong = || {
        let allowed = "must be a scheme and a host, such as https://shop.example or http://localhost:3000, without a path or a `*`";
        ConfigError::invalid("http-origins", format!("{text:?}"), allowed)
    };
    let uri: Uri = text.to_ascii_lowercase().parse().map_err(|_| wrong())?;
    let (scheme, host) = uri.scheme_str().zip(uri.authority()).ok_or_else(wrong)?;
    if uri.path() != "/" || text.contains(['*', '@', '?', '#']) {
        return Err(wrong());
    }
    Ok(match (scheme, host.port_u16()) {
        ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{}", host.host()),
        _ => format!("{scheme}://{host}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_compared_as_browsers_write_it() {
        assert_eq!(origin("HTTPS://Shop.example:443/").unwrap(), "https://shop.example");
        assert_eq!(origin("http://[::1]:3000").unwrap(), "http://[::1]:3000");
        for bad in ["*", "null", "shop.example", "https://*.example", "https://a.example/cart", ""]
        {
            assert!(origin(bad).is_err(), "{bad}");
        }
    }
}
