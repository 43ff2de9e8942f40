//! Messages about quotas of users, clients and addresses.

use super::*;

messages! {
    /// Lists the quotas that match a filter.
    DescribeClientQuotasRequest {
        [0+] components: Vec<QuotaFilter>,
        [0+] strict: bool,
    }

    QuotaFilter {
        [0+] entity_type: ByteString,
        [0+] match_type: i8, // 0: this name, 1: the default, 2: any name
        [0+] r#match: Option<ByteString>,
    }

    DescribeClientQuotasResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] entries: Option<Vec<DescribedQuotas>>,
    }

    DescribedQuotas {
        [0+] entity: Vec<QuotaEntity>,
        [0+] values: Vec<QuotaValue>,
    }

    QuotaEntity {
        [0+] entity_type: ByteString,
        [0+] entity_name: Option<ByteString>,
    }

    QuotaValue {
        [0+] key: ByteString,
        [0+] value: f64,
    }

    /// Sets and removes quotas.
    AlterClientQuotasRequest {
        [0+] entries: Vec<AlterableQuotas>,
        [0+] validate_only: bool,
    }

    AlterableQuotas {
        [0+] entity: Vec<QuotaEntity>,
        [0+] ops: Vec<QuotaOperation>,
    }

    QuotaOperation {
        [0+] key: ByteString,
        [0+] value: f64,
        [0+] remove: bool,
    }

    AlterClientQuotasResponse {
        [0+] throttle_time_ms: i32,
        [0+] entries: Vec<AlterClientQuotasResult>,
    }

    AlterClientQuotasResult {
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] entity: Vec<QuotaEntity>,
    }
}
