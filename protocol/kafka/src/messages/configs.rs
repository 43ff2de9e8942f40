//! Messages about settings of topics, brokers and groups.

use super::*;

messages! {
    /// Requests the settings of resources such as topics and brokers, with each setting's source and documentation.
    DescribeConfigsRequest {
        [0+] resources: Vec<DescribeConfigsResource>,
        [1+] include_synonyms: bool,
        [3+] include_documentation: bool,
    }

    DescribeConfigsResource {
        [0+] resource_type: i8, // 2: topic, 4: broker, 8: logger, 16: client metrics, 32: group
        [0+] resource_name: ByteString,
        [0+] configuration_keys: Option<Vec<ByteString>>, // null: all
    }

    DescribeConfigsResponse {
        [0+] throttle_time_ms: i32,
        [0+] results: Vec<DescribeConfigsResult>,
    }

    DescribeConfigsResult {
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] resource_type: i8,
        [0+] resource_name: ByteString,
        [0+] configs: Vec<DescribeConfigsResourceResult>,
    }

    DescribeConfigsResourceResult {
        [0+]  name: ByteString,
        [0+]  value: Option<ByteString>,
        [0+]  read_only: bool,
        [0-0] is_default: bool,
        [1+]  config_source: i8 = -1, // 1: topic, 2: broker, 3: all brokers, 4: file, 5: default
        [0+]  is_sensitive: bool,
        [1+]  synonyms: Vec<DescribeConfigsSynonym>,
        [3+]  config_type: i8, // 1: bool, 2: string, 3: i32, 4: i16, 5: i64, 6: f64, 7: list, 8: class, 9: password
        [3+]  documentation: Option<ByteString>,
    }

    DescribeConfigsSynonym {
        [1+] name: ByteString,
        [1+] value: Option<ByteString>,
        [1+] source: i8, // as `config_source`
    }

    /// Replaces the whole configuration of each given resource, such as a topic.
    AlterConfigsRequest {
        [0+] resources: Vec<AlterConfigsResource>,
        [0+] validate_only: bool,
    }

    AlterConfigsResource {
        [0+] resource_type: i8,
        [0+] resource_name: ByteString,
        [0+] configs: Vec<AlterableConfig>,
    }

    AlterableConfig {
        [0+] name: ByteString,
        [0+] value: Option<ByteString>,
    }

    AlterConfigsResponse {
        [0+] throttle_time_ms: i32,
        [0+] responses: Vec<AlterConfigsResourceResponse>,
    }

    AlterConfigsResourceResponse {
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] resource_type: i8,
        [0+] resource_name: ByteString,
    }

    /// Changes some settings of resources, and leaves the others unchanged.
    IncrementalAlterConfigsRequest {
        [0+] resources: Vec<IncrementalAlterConfigsResource>,
        [0+] validate_only: bool,
    }

    IncrementalAlterConfigsResource {
        [0+] resource_type: i8,
        [0+] resource_name: ByteString,
        [0+] configs: Vec<IncrementalAlterableConfig>,
    }

    IncrementalAlterableConfig {
        [0+] name: ByteString,
        [0+] config_operation: i8, // 0: set, 1: delete, 2: append, 3: subtract
        [0+] value: Option<ByteString>,
    }

    IncrementalAlterConfigsResponse {
        [0+] throttle_time_ms: i32,
        [0+] responses: Vec<AlterConfigsResourceResponse>,
    }

    /// Lists the resources that have settings.
    ListConfigResourcesRequest {
        [1+] resource_types: Vec<i8>,
    }

    ListConfigResourcesResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] config_resources: Vec<ConfigResource>,
    }

    ConfigResource {
        [0+] resource_name: ByteString,
        [1+] resource_type: i8 = 16,
    }
}
