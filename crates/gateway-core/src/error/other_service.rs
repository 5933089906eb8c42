//! Rejects requests for AWS services other than Lambda. The error uses the service's protocol, since its clients cannot
//! parse any other.

use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use protocol::InvocationId;
use serde_json::json;

use crate::answer_body::AnswerBody;
use crate::headers;

/// The code of the error. No client retries it.
const CODE: &str = "UnsupportedOperation";

/// Names the protocol of a request and its response, if that is CBOR.
const SMITHY_PROTOCOL: &str = "smithy-protocol";

/// A request that was signed for another service than Lambda.
#[derive(Debug)]
pub struct OtherService<'a> {
    /// The service name from the signature. Contains no characters that need escaping.
    name: &'a str,
    fields: &'a HeaderMap,
}

impl<'a> OtherService<'a> {
    /// Reads the service from `Credential=KEY/DATE/REGION/SERVICE/aws4_request`. The signature is not checked.
    pub fn of(fields: &'a HeaderMap) -> Option<Self> {
        let authorization = fields.get(header::AUTHORIZATION)?.to_str().ok()?;
        let signature = authorization.strip_prefix("AWS4-")?;
        let (scope, _) = signature.split_once("/aws4_request")?;
        let (_, name) = scope.rsplit_once('/')?;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        let is_name = (1..=64).contains(&name.len()) && name.bytes().all(is_allowed);
        (is_name && name != "lambda").then_some(Self { name, fields })
    }

    /// Whether the service has paths like Lambda's, but cannot read Lambda's errors.
    pub fn has_dated_xml_paths(&self) -> bool {
        matches!(self.name, "cloudfront" | "route53")
    }

    /// Builds the error response, with advice for the user.
    pub fn answer(&self, id: &InvocationId) -> Response<AnswerBody> {
        let (content_type, body) = self.body(id);
        let mut response = Response::new(AnswerBody::full(body));
        *response.status_mut() = StatusCode::BAD_REQUEST;
        let fields = response.headers_mut();
        fields.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        fields.insert(
            headers::ERROR,
            HeaderValue::from_static("invalid_request;gateway"),
        );
        fields.insert(headers::AWS_REQUEST_ID, headers::text(id.as_str()));
        fields.insert("x-amzn-errortype", HeaderValue::from_static(CODE));
        if self.is_cbor() {
            fields.insert(SMITHY_PROTOCOL, HeaderValue::from_static("rpc-v2-cbor"));
        }
        response
    }

    /// The media type and the body: <https://smithy.io/2.0/aws/protocols/>.
    fn body(&self, id: &InvocationId) -> (&'static str, Vec<u8>) {
        let message = self.message();
        if self.is_cbor() {
            return ("application/cbor", cbor_error(&message));
        }
        let content_type = self.fields.get(header::CONTENT_TYPE);
        let is_query = content_type.is_some_and(|value| {
            value
                .as_bytes()
                .starts_with(b"application/x-www-form-urlencoded")
        });
        let error = format!("<Code>{CODE}</Code><Message>{message}</Message>");
        let xml = match self.name {
            "s3" => format!("<Error>{error}<RequestId>{id}</RequestId></Error>"),
            "ec2" => format!(
                "<Response><Errors><Error>{error}</Error></Errors><RequestID>{id}</RequestID></Response>"
            ),
            _ if is_query || self.has_dated_xml_paths() => format!(
                "<ErrorResponse><Error><Type>Sender</Type>{error}</Error><RequestId>{id}</RequestId></ErrorResponse>"
            ),
            _ => {
                let body = json!({"__type": CODE, "message": message});
                return ("application/json", body.to_string().into_bytes());
            }
        };
        ("text/xml", xml.into_bytes())
    }

    fn is_cbor(&self) -> bool {
        self.fields.contains_key(SMITHY_PROTOCOL)
    }

    fn message(&self) -> String {
        let advice = match self.name {
            "cloudformation" => {
                "SAM, CDK and Serverless cannot deploy here: build with them, and upload the code with aws lambda create-function"
            }
            "logs" => {
                "The only supported CloudWatch Logs operation is FilterLogEvents, which aws logs tail calls"
            }
            _ => {
                "Set AWS_ENDPOINT_URL_LAMBDA instead of AWS_ENDPOINT_URL, so that only calls for Lambda come here"
            }
        };
        format!(
            "This endpoint is Hearth, which serves the API of AWS Lambda, and the request is for {}. {advice}. See Deploy tools in docs/lambda/compatibility.md.",
            self.name
        )
    }
}

/// Encodes a CBOR map of two string pairs, with 16-bit lengths (RFC 8949, section 3).
fn cbor_error(message: &str) -> Vec<u8> {
    let mut bytes = vec![0xa2];
    for text in ["__type", CODE, "message", message] {
        let len = u16::try_from(text.len()).expect("the name of a service is short");
        bytes.push(0x79);
        bytes.extend(len.to_be_bytes());
        bytes.extend_from_slice(text.as_bytes());
    }
    bytes
}
